//! The journey runs the commands of `docs/kubeadm-pivot.md`. The README and the demo have the same.

use super::read;

/// How each command starts. The demo has variables for the address and the image.
const COMMANDS: [&str; 4] = [
    "etcd-operator boot --control-plane-endpoint ",
    "kubeadm init --config /etc/kubernetes/kubeadm-boot.yaml --upload-certs",
    "etcd-operator pivot --image ",
    "etcd-operator boot --join",
];

fn first_line_with<'a>(document: &'a str, start: &str) -> Option<&'a str> {
    document.lines().map(str::trim).find(|line| line.starts_with(start))
}

#[test]
fn the_readme_and_the_demo_create_a_cluster_with_the_tested_commands() {
    let [page, readme, demo] = ["docs/kubeadm-pivot.md", "README.md", "tests/demo.sh"].map(read);
    for start in COMMANDS {
        let tested = first_line_with(&page, start);
        assert!(tested.is_some(), "the page lacks {start}");
        assert_eq!(first_line_with(&readme, start), tested);
        assert!(demo.contains(start), "the demo lacks {start}");
    }
}
