//! The addresses of boot etcd, of the API server and of the Node.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{ADDRESS, Disk};
use crate::doctor::harness::{Network, text};

#[test]
fn boot_etcd_listens_at_the_address_that_the_kubelet_reports() {
    let init = |version: &str, fields: &str| {
        format!("{{apiVersion: kubeadm.k8s.io/{version}, kind: InitConfiguration, {fields}}}")
    };
    let cluster = |fields: &str| {
        format!("{{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, {fields}}}")
    };
    let as_map = "nodeRegistration: {kubeletExtraArgs: {node-ip: 192.0.2.7}}";
    let as_list =
        "nodeRegistration: {kubeletExtraArgs: [{name: node-ip, value: '192.0.2.7,fd00::7'}]}";
    let public = format!("{as_list}, localAPIEndpoint: {{advertiseAddress: 198.51.100.1}}");
    let by_flag = "apiServer: {extraArgs: [{name: advertise-address, value: 192.0.2.7}]}";
    let dual_stack = format!("{by_flag}, networking: {{podSubnet: '10.244.0.0/16,fd00:1::/56'}}");
    for (config, api_server) in [
        (init("v1beta3", as_map), "192.0.2.7"),
        (init("v1beta4", as_list), "192.0.2.7"),
        (init("v1beta4", &public), "198.51.100.1"),
        (cluster(by_flag), "192.0.2.7"),
        (cluster(&dual_stack), "192.0.2.7"),
    ] {
        let disk = Disk::new();
        disk.boot(&["--config", &disk.write("own.yaml", &config)], 0, "https://192.0.2.7:12379");
        let init = disk.config().remove(0);
        assert_eq!(init["localAPIEndpoint"]["advertiseAddress"], api_server);
        assert!(init["nodeRegistration"]["kubeletExtraArgs"].to_string().contains("192.0.2.7"));
    }
}

#[test]
fn the_address_in_the_kubelets_service_wins_over_kubeadms() {
    let commented = "KUBELET_EXTRA_ARGS=--node-ip=192.0.2.7\n# --node-ip=192.0.2.8\n";
    let drop_in = "[Service]\nEnvironment=\"KUBELET_EXTRA_ARGS=--node-ip 192.0.2.7\"\n";
    for (file, content) in [
        ("etc/default/kubelet", commented),
        ("etc/sysconfig/kubelet", "KUBELET_EXTRA_ARGS='--node-ip=192.0.2.7,fd00::7 --v=2'"),
        ("etc/systemd/system/kubelet.service.d/20-address.conf", drop_in),
    ] {
        let disk = Disk::new();
        disk.write(file, content);
        disk.boot(&[ADDRESS], 0, "https://192.0.2.7:12379");
    }
}

#[test]
fn the_api_server_and_the_services_must_be_of_one_family() {
    let disk = Disk::new();
    let (address, services) =
        ("--apiserver-advertise-address=fd00::7", "--service-cidr=fd00:2::/112");
    disk.changes_nothing(&[address], 2, "--service-cidr");
    disk.changes_nothing(&[ADDRESS, services], 2, "different families");
    disk.boot(&[address, services], 0, "https://[fd00::7]:12379");
    assert_eq!(disk.config()[1]["networking"]["serviceSubnet"], "fd00:2::/112");
}

/// The default route leaves from 10.0.2.15, and the other nodes are reached from 192.0.2.2.
const TWO_INTERFACES: &str = "
    ip address add 10.0.2.15/32 dev lo
    ip address add 192.0.2.2/32 dev lo
    ip route add default dev lo src 10.0.2.15
    ip route add local 192.0.2.1 dev lo src 192.0.2.2
    ip route add local 198.51.100.1 dev lo src 10.0.2.15";

/// Runs `test` in a thread that has the network of [`TWO_INTERFACES`], and no other.
fn with_two_interfaces(test: impl FnOnce() + Send) {
    let network = Network::new();
    let namespace = File::open(network.prefix[1].trim_start_matches("--net=")).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            assert!(Command::new("sh").args(["-ec", TWO_INTERFACES]).status().unwrap().success());
            test();
        });
    });
}

/// Runs `boot` without `--host-root`, and returns its exit code and its output. The disk's `etc` and
/// `var/lib` take the place of the machine's.
fn boot_on_node(disk: &Disk, flags: &str) -> (i32, String) {
    disk.write("etc/nsswitch.conf", "hosts: files\n");
    fs::create_dir_all(disk.path("var/lib")).unwrap();
    // The binary may be below one of those directories, so it is opened first.
    let script = format!(
        "exec 3< \"$0\"; mount --bind var/lib /var/lib; mount --bind etc /etc
         exec /proc/self/fd/3 boot --node=cp {flags}"
    );
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-ec", &script, crate::operator_path()]).current_dir(&disk.0);
    let output = shell.output().unwrap();
    (output.status.code().unwrap(), text(&output))
}

#[test]
#[ignore = "needs root"]
fn the_node_gets_a_fixed_address_only_if_the_kubelet_would_choose_another() {
    with_two_interfaces(|| {
        for (hosts, flags, fixed_address) in [
            ("127.0.1.1 cp", "", None),
            ("127.0.1.1 cp", "--apiserver-advertise-address=192.0.2.2", Some("192.0.2.2")),
            ("192.0.2.2 cp", "--apiserver-advertise-address=192.0.2.2", None),
            ("192.0.2.2 cp", "", Some("10.0.2.15")),
        ] {
            let disk = Disk::new();
            disk.write("etc/hosts", hosts);
            let (code, printed) = boot_on_node(&disk, flags);
            assert_eq!(code, 0, "{printed}");
            let flag = &disk.config()[0]["nodeRegistration"]["kubeletExtraArgs"][0];
            assert_eq!(flag["value"].as_str(), fixed_address, "{hosts} {flags}");
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_join_names_a_dead_member_and_the_address_that_the_kubelet_must_report() {
    with_two_interfaces(|| {
        let disk = Disk::new();
        disk.write("etc/hosts", "127.0.1.1 cp");
        let (code, refusal) = boot_on_node(&disk, "--join=192.0.2.1");
        assert!(code == 6 && refusal.contains("Name another member"), "{refusal}");

        let listen = |ip: &str| TcpListener::bind((ip, 2379)).unwrap();
        let _members = ["192.0.2.1", "198.51.100.1"].map(listen);
        let join = |member: &str| {
            let (code, printed) = boot_on_node(&disk, &format!("--join={member}"));
            assert_eq!(code, 0, "{printed}");
            printed
        };
        assert!(!join("198.51.100.1").contains("Warning"));
        let printed = join("192.0.2.1");
        let cure = "printf '\\nKUBELET_EXTRA_ARGS=--node-ip=192.0.2.2\\n' >> /etc/default/kubelet";
        assert!(printed.lines().any(|line| line.trim() == cure), "{printed}");
        disk.write("etc/default/kubelet", "KUBELET_EXTRA_ARGS=--node-ip=192.0.2.2");
        assert!(!join("192.0.2.1").contains("Warning"));

        let _other_etcd = listen("127.0.0.1");
        assert!(join("192.0.2.1").contains("Warning: port 2379 is in use"));
    });
}

#[test]
#[ignore = "needs root"]
fn a_virtual_ip_as_the_nodes_address_is_named_but_an_endpoint_at_the_node_itself_is_not() {
    with_two_interfaces(|| {
        let virtual_ip = "ip link add lan type veth; ip link set lan up
                          ip address add 10.1.0.5/24 dev lan; ip address add 10.1.0.100/32 dev lan";
        assert!(Command::new("sh").args(["-ec", virtual_ip]).status().unwrap().success());
        for (endpoint, address, has_warning) in [
            ("10.1.0.100:8443", "10.1.0.100", true),
            ("api.test", "10.1.0.100", true),
            ("api.test", "10.1.0.5", false),
            ("10.1.0.5", "10.1.0.5", false),
        ] {
            let disk = Disk::new();
            disk.write("etc/hosts", "127.0.1.1 cp\n10.1.0.100 api.test\n");
            let flags = format!(
                "--dry-run --control-plane-endpoint={endpoint} --apiserver-advertise-address={address}"
            );
            let (code, printed) = boot_on_node(&disk, &flags);
            assert_eq!(code, 0, "{printed}");
            let names_cure = printed.contains("again with --apiserver-advertise-address=10.1.0.5");
            assert_eq!(names_cure, has_warning, "{flags}: {printed}");
        }
    });
}
