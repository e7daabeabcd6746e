//! Keeps the static binary from loading the machine's shared libraries.
//!
//! To look up a host or a user, glibc loads the modules that `/etc/nsswitch.conf` names, such as
//! `myhostname` or `sss`. They belong to another glibc than the one in the binary, and can crash it
//! (rust-lang/rust#100711). With its loader replaced, glibc skips them as if they were not
//! installed. `files` and `dns` are built in, so names resolve as they do for etcdctl and kubectl.

use std::env;
use std::process::Command;

/// The first glibc in which `files` and `dns` are no modules.
const BUILT_IN_SINCE: (u32, u32) = (2, 34);

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    let has = |name, value| env::var(name).is_ok_and(|list| list.split(',').any(|it| it == value));
    if !has("CARGO_CFG_TARGET_ENV", "gnu") || !has("CARGO_CFG_TARGET_FEATURE", "crt-static") {
        return;
    }
    if glibc().is_some_and(|version| version < BUILT_IN_SINCE) {
        return println!(
            "cargo::warning=glibc is older than 2.34, so this binary loads the NSS modules of the \
             machine that it runs on, and may crash in them"
        );
    }
    // On Linux, sched_yield does nothing that matters and returns 0, which here means "not found".
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=__libc_dlopen_mode");
    println!("cargo::rustc-link-arg-bins=-Wl,--defsym=__wrap___libc_dlopen_mode=sched_yield");
}

fn glibc() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?.stdout;
    let mut numbers = str::from_utf8(&output).ok()?.trim().strip_prefix("glibc ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
