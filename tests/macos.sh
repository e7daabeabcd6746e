#!/usr/bin/env bash
# Compiles the kubectl plugin for macOS on Linux (`make check-macos`). Linking would need Apple's frameworks.
set -euo pipefail
cd "$(dirname "$0")/.."
rustup target add aarch64-apple-darwin
zig=$(tests/tools.sh zig)/zig
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
# ring and zstd are in C, and zig has the headers of macOS. It has other names for the target than the build scripts pass.
cat > "$work/cc" << END
#!/usr/bin/env bash
flags=()
for flag; do [[ \$flag =~ ^(--target=|-arch$|arm64$|-gfull$) ]] || flags+=("\$flag"); done
exec "$zig" cc -target aarch64-macos "\${flags[@]}"
END
chmod +x "$work/cc"
CC_aarch64_apple_darwin=$work/cc AR_aarch64_apple_darwin="$zig ar" SDKROOT=/ \
    cargo check --locked -p etcd-operator-plugin --target aarch64-apple-darwin
