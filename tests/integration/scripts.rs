//! The scripts behind `make demo` and `make test`, in a source tree without Git. Stand-ins for `id`,
//! `apt-get` and Docker give them machines that differ from this one.

use std::process::Command;

/// Copies the scripts, and leaves only basic programs on the `PATH`.
const SETUP: &str = r#"
    mkdir -p bin tests/kind tests/bed/go/etcd
    cp "$SOURCE"/tests/*.{sh,awk} tests/
    cp "$SOURCE/Cargo.toml" .
    for name in awk bash cat chmod cut dirname grep ls mkdir mktemp mv nproc rm sed sort stat tail \
        tee timeout touch tr uname wc; do
        ln -s "$(command -v "$name")" bin/
    done
    export PATH=$PWD/bin CARGO_TARGET_DIR=$PWD/cache BED=unused TMPDIR=$PWD HOME=$PWD
    stand_in() { printf '#!/usr/bin/env bash\n%s\n' "$2" > "$1"; chmod +x "$1"; }
    stand_in bin/id 'echo 1000'
"#;

/// Returns whether the script succeeded, and all of its output.
fn run(script: &str) -> Result<String, String> {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c", &format!("exec 2>&1\n{SETUP}\n{script}")])
        .current_dir(directory.path())
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("SOURCE", env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
fn assert_has(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "no `{part}` in:\n{output}");
    }
}

#[test]
fn a_demo_that_cannot_run_names_what_the_bed_and_kind_lack_and_builds_nothing() {
    let output = run("tests/demo.sh").unwrap_err();
    assert_has(
        &output,
        &["not root", "Rust is missing", "Go 1.27", "Docker is missing", "kind is missing"],
    );
    assert!(output.ends_with("The demo needs one of the two.\n"), "{output}");
}

#[test]
fn the_demo_uses_kind_if_only_that_can_run() {
    let kind = "stand_in bin/docker true
        stand_in bin/kind true
        stand_in tests/kind/demo.sh 'echo running on kind'";
    let rust = "stand_in bin/cargo true
        stand_in bin/cc true
        stand_in bin/rustc 'echo rustc 99.0.0'";
    let output = run(&format!("{kind}\n{rust}\ntests/demo.sh"));
    assert_has(&output.unwrap(), &["not root", "running on kind"]);
    let without_rust = run(&format!("{kind}\ntests/demo.sh"));
    assert_has(&without_rust.unwrap_err(), &["which needs no root:\n  Rust is missing"]);
}

#[test]
fn only_missing_programs_are_installed_and_apt_may_remove_nothing() {
    let output = run(r#"stand_in bin/id 'echo 0'
        stand_in bin/containerd true
        stand_in bin/ctr true
        stand_in bin/apt-get 'echo "E: refused $*"; exit 100'
        tests/packages.sh containerd absent"#)
    .unwrap_err();
    assert_has(&output, &["missing packages: absent (apt-get said: E: refused", " --no-remove "]);
    assert!(!output.contains("containerd"), "{output}");
}

/// With the real cargo, because the layout of its target directory changes between releases.
#[test]
fn cargo_forgets_only_the_workspaces_crates_and_only_after_another_checkout() {
    let script = r#"package() {
            mkdir -p "crates/$1/src"
            touch "crates/$1/src/lib.rs"
            printf '[package]\nname = "%s"\nedition = "2024"\n' "$1" > "crates/$1/Cargo.toml"
        }
        for name in etcd-operator etcd-operator-plan tokio; do package "$name"; done
        printf '[workspace]\nresolver = "3"\nmembers = ["crates/*"]\n' > Cargo.toml
        compiled() {
            tests/claim-target.sh
            RUSTC=${CARGO%/*}/rustc "$CARGO" build --offline --target host-tuple 2>&1 |
                awk '/Compiling/ {print $2}' | sort | tr '\n' ' '
            echo
        }
        compiled
        compiled
        echo /elsewhere > cache/.checkout
        compiled"#;

    let output = run(&format!("CARGO='{}'\n{script}", env!("CARGO"))).unwrap();

    let builds = Vec::from_iter(output.lines().map(str::trim));
    let own = "etcd-operator etcd-operator-plan";
    assert_eq!(builds, [&format!("{own} tokio"), "", own]);
}

#[test]
fn the_users_settings_reach_no_test_and_the_proxy_stays_for_downloads() {
    let output = run("export ETCD_NAME=mine ETCDCTL_ENDPOINTS=mine AWS_PROFILE=mine GOFLAGS=mine
        export KUBECONFIG=mine CDPATH=mine RUST_LOG=mine ETCD_BIN=kept HTTPS_PROXY=kept NO_PROXY=kept
        export GOROOT=mine
        umask 077
        . tests/runner.sh
        export -p
        umask")
    .unwrap();
    assert!(!output.contains(r#""mine""#), "{output}");
    assert_has(&output, &[r#"ETCD_BIN="kept""#, r#"HTTPS_PROXY="kept""#, "kept,localhost", "0022"]);
}

#[test]
fn an_unusable_temporary_directory_is_refused_before_the_build() {
    let output = run("TMPDIR=$PWD/absent tests/suites.sh test").unwrap_err();
    assert!(output.ends_with("set TMPDIR to a directory without noexec\n"), "{output}");
}

#[test]
fn what_would_break_a_build_is_named_before_it() {
    let output = run(r#"stand_in bin/cc true
        stand_in bin/rustc 'echo rustc 99.0.0'
        stand_in bin/cargo 'echo no sccache >&2; exit 101'
        stand_in bin/go 'echo disabled by GOSUMDB=off >&2; exit 1'
        stand_in bin/df 'echo; echo disk 2048 1024 1024'
        stand_in bin/du 'echo 0'
        BED_CACHE=/dev/null/cache tests/toolchain.sh"#)
    .unwrap_err();
    assert_has(&output, &["RUSTC_WRAPPER", "no sccache", "GOSUMDB=off"]);
    assert_has(&output, &["set BED_CACHE", "has 1 MiB free"]);
}

#[test]
fn a_rust_that_is_on_the_path_and_unusable_is_named() {
    let check = |rustc: &str| {
        run(&format!("stand_in bin/cargo true\nstand_in bin/rustc '{rustc}'\ntests/toolchain.sh"))
            .unwrap_err()
    };
    assert_has(&check("exit 1"), &["bin/rustc fails", "rustup toolchain install"]);
    assert_has(&check("echo rustc 1.75.0"), &["bin/rustc is 1.75.0", "first on the PATH"]);
}

#[test]
fn a_failed_build_blames_the_memory_only_if_the_kernel_has_killed_a_process() {
    for scripts in [". tests/runner.sh", "log=log; . tests/environment.sh; . tests/steps.sh"] {
        for kills in [0, 1] {
            let output = run(&format!(
                "stand_in bin/cargo 'exit 101'
                build() {{ step Building cargo build; }}
                {scripts}
                earlier_memory_kills=0
                memory_kills() {{ echo {kills}; }}
                build"
            ))
            .unwrap_err();
            assert_eq!(output.contains("CARGO_BUILD_JOBS=1"), kills == 1, "{output}");
        }
    }
}

/// Selects the tests of `make test` from these lines, prints their names, and counts one as passed.
fn select_and_summarize(declarations: &str) -> String {
    format!(
        r#". tests/runner.sh
        awk -f tests/catalog.awk <<< '{declarations}' > "$scratch/catalog"
        verify_needs "$scratch/catalog"
        select_tests 'tier == "test"' > selection
        skip_impossible selection
        echo "runs: $(cut -f 2 selection)."
        count integration tests 1 0 0
        summarize test "$(wc -l < "$scratch/catalog")""#
    )
}

const DECLARATIONS: &str = "binary quick needs etcd; heavy
binary slow needs etcd; soak
binary lengthy needs etcd; long
binary mounts needs etcd, jq and root
binary parses needs jq";

#[test]
fn the_last_lines_say_what_was_skipped_and_why() {
    let output = run(&select_and_summarize(DECLARATIONS)).unwrap();
    assert_has(
        &output,
        &["runs: quick.", "1 that need root: this user is not root", "1 that need jq: missing"],
    );
    assert!(output.ends_with("1 passed, 0 failed, 4 skipped\n"), "{output}");
}

#[test]
fn in_ci_a_test_that_the_machine_cannot_run_fails() {
    let script = format!("export CI=true\n{}", select_and_summarize(DECLARATIONS));
    let output = run(&script).unwrap_err();
    assert!(output.ends_with("1 passed, 2 failed, 2 skipped\n"), "{output}");
}

/// Runs `suites.sh` for these tiers, with stand-ins that only name what they would install or run.
fn tests_and_tools_of(tiers: &str) -> String {
    let script = r#"stand_in tests/tools.sh 'echo "installs $1" >> "$HOME/log"'
        cat >> tests/runner.sh <<'END'
            build() { :; }
            assign_shards() { :; }
            obstacle_to() { :; }
            write_catalog() { awk -f tests/catalog.awk declarations > "$scratch/catalog"; }
            cargo() { echo "cargo test ${*:8}" >> log; echo 'test result: ok. 1 passed; 0 failed'; }
            suite() { cut -f 2 "$2" | sed 's/^/runs /' >> log; count "$1" tests 1 0 0; }
            in_lanes() { on_loopback "$@"; }
END
        printf 'binary %s\n' unit 'simulated long' 'quick needs etcd' 'slow needs etcd 3.5; long' \
            'journey needs a test bed' 'adoption needs a test bed; long' 'nightly soak' > declarations"#;
    run(&format!(
        "{script}\nfor tier in {tiers}; do tests/suites.sh $tier > /dev/null; done\ncat log"
    ))
    .unwrap()
}

#[test]
fn make_test_runs_no_long_test_and_installs_none_of_their_tools() {
    let log = tests_and_tools_of("test");
    assert_has(&log, &["cargo test --exact\n", "runs quick", "runs journey"]);
    for of_long_tests in ["simulated", "slow", "adoption", "s3", "etcd-3.5"] {
        assert!(!log.contains(of_long_tests), "{log}");
    }
}

#[test]
fn ci_runs_each_quick_and_each_long_test_once() {
    let ci = include_str!("../../.ci/run");
    let tiers = ci.lines().last().unwrap().strip_prefix("exec make --keep-going lint ").unwrap();
    let log = tests_and_tools_of(tiers);
    let mut runs = Vec::from_iter(log.lines().filter(|line| !line.starts_with("installs")));
    runs.sort_unstable();
    let expected = [
        "cargo test --exact",
        "cargo test --ignored --exact simulated",
        "runs adoption",
        "runs journey",
        "runs quick",
        "runs slow",
    ];
    assert_eq!(runs, expected);
    assert_has(&log, &["installs s3", "installs etcd-3.5"]);
}

#[test]
fn a_misspelled_declaration_is_refused() {
    let unknown_tier = run(&select_and_summarize("binary slow needs etcd; saok"));
    assert_has(&unknown_tier.unwrap_err(), &[r#"slow: #[ignore] has "saok""#]);
    let unknown_need = run(&select_and_summarize("binary slow needs ectd; soak"));
    assert_has(&unknown_need.unwrap_err(), &[r#"needs "ectd", which tests/needs.sh"#]);
}
