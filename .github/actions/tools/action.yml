name: Tools
description: Installs Rust, Go and micromamba. The make targets install the rest.
runs:
  using: composite
  steps:
    - run: rustup toolchain install --no-self-update
      shell: bash
    - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6
      with:
        go-version: "1.27"
        cache: false
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        init-shell: none
        # The tests leave files of root's behind, which the action could not remove.
        post-cleanup: none
