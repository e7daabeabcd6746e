name: Tools
description: Installs Rust, Go and micromamba. The make targets install the rest.
runs:
  using: composite
  steps:
    - run: rustup toolchain install --no-self-update
      shell: bash
    - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
      with:
        go-version: "1.27"
        cache: false
    - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      with:
        init-shell: none
        # The tests leave files of root's behind, which the action could not remove.
        post-cleanup: none
