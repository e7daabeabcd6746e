//! Links `nss.c` into the static binary.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=src/nss.c");
    let has = |name, value| env::var(name).is_ok_and(|list| list.split(',').any(|it| it == value));
    if has("CARGO_CFG_TARGET_ENV", "gnu") && has("CARGO_CFG_TARGET_FEATURE", "crt-static") {
        // The linker would drop it from a library, because nothing refers to a constructor.
        for object in cc::Build::new().file("src/nss.c").compile_intermediates() {
            println!("cargo::rustc-link-arg-bins={}", object.display());
        }
    }
}
