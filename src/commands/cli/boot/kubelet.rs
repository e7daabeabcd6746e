//! The address that the kubelet reports for its Node. A member gets its certificates for that
//! address, and listens there.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use etcd_operator_agent::AgentArgs;
use etcd_operator_node::host::has_address;
use etcd_operator_node::systemd::{DIRECTORIES, assignments, drop_ins, read_text, words};

/// The environment files override the service's drop-ins.
const DEBIAN_ENVIRONMENT: &str = "/etc/default/kubelet";
const RPM_ENVIRONMENT: &str = "/etc/sysconfig/kubelet";
/// `kubeadm init` and `kubeadm join` write this file. The service's own flags override its flags.
const KUBEADM_FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
const EXTRA_ARGS: &str = "KUBELET_EXTRA_ARGS=";

/// The files that give the kubelet its flags.
pub(super) struct Settings {
    /// A later line overrides an earlier one.
    lines: Vec<Line>,
    /// The file for the administrator's own flags. It need not exist.
    environment_file: &'static str,
}

/// An assignment, as `NAME=VALUE`.
struct Line {
    /// The path on the node.
    file: PathBuf,
    text: String,
}

impl Settings {
    /// The settings of the kubelet's service.
    pub(super) fn of_service(node: &AgentArgs) -> Self {
        let local_path = |path: &str| node.local_path(Path::new(path));
        let mut units = DIRECTORIES.map(|dir| format!("{dir}/kubelet.service")).into_iter();
        let unit = units.find(|file| local_path(file).exists());
        let units = unit.into_iter().chain(drop_ins("kubelet", local_path));
        let mut lines = Vec::from_iter(units.flat_map(|file| read_lines(node, Path::new(&file))));

        let named = lines.iter().filter_map(|line| line.text.strip_prefix("EnvironmentFile="));
        let mut files = Vec::from_iter(named.map(|file| file.trim_start_matches('-').to_owned()));
        let usual = [DEBIAN_ENVIRONMENT, RPM_ENVIRONMENT];
        if files.is_empty() {
            // kubeadm's package, whose drop-in names one of these, may not be installed yet.
            files
                .extend(usual.into_iter().filter(|file| local_path(file).exists()).map(From::from));
        }
        files.retain(|file| file != KUBEADM_FLAGS);
        lines.extend(files.iter().flat_map(|file| read_lines(node, Path::new(file))));

        let environment_file = usual.into_iter().find(|file| files.iter().any(|it| it == file));
        Self {
            lines: without_overridden(lines),
            environment_file: environment_file.unwrap_or(DEBIAN_ENVIRONMENT),
        }
    }

    /// Like [`Self::of_service`], with the flags from a `kubeadm join` that has already run.
    pub(super) fn with_those_of_kubeadm(node: &AgentArgs) -> Self {
        let mut settings = Self::of_service(node);
        settings.lines.splice(..0, read_lines(node, Path::new(KUBEADM_FLAGS)));
        settings
    }

    /// The addresses in the last `--node-ip`.
    pub(super) fn node_ips(&self) -> Option<Vec<IpAddr>> {
        let (_, rest) = self.last_line_with("--node-ip")?.text.rsplit_once("--node-ip")?;
        let list = rest.split(['=', ' ', '\t', '"', '\'']).find(|word| !word.is_empty())?;
        let is_named = |ip: &IpAddr| !ip.is_unspecified();
        list.split(',').map(|ip| ip.parse().ok().filter(is_named)).collect()
    }

    pub(super) fn has_cloud_provider(&self) -> bool {
        self.last_line_with("--cloud-provider").is_some()
    }

    /// Tells the administrator how to set `--node-ip`, without the loss of any other flag.
    pub(super) fn how_to_set_node_ip(&self, ip: IpAddr) -> String {
        let has_flags = |line: &&Line| {
            line.text.split_once(EXTRA_ARGS).is_some_and(|(_, flags)| flags.contains('-'))
        };
        let of_service = |line: &&Line| line.file != Path::new(KUBEADM_FLAGS);
        if let Some(line) = self.last_line_with("--node-ip").filter(of_service) {
            return format!("Change the flag in {} to --node-ip={ip}", line.file.display());
        }
        match self.last_line_with(EXTRA_ARGS).filter(has_flags) {
            Some(line) => format!(
                "Add --node-ip={ip} to the flags of KUBELET_EXTRA_ARGS in {}",
                line.file.display()
            ),
            // The file may end without a newline. Of two assignments, the last one counts.
            None => format!(
                "Set the kubelet's address with:\n  printf '\\n{EXTRA_ARGS}--node-ip={ip}\\n' >> {}",
                self.environment_file
            ),
        }
    }

    fn last_line_with(&self, text: &str) -> Option<&Line> {
        self.lines.iter().rfind(|line| line.text.contains(text))
    }
}

/// Each variable of `Environment=` gets a line of its own.
fn read_lines(node: &AgentArgs, file: &Path) -> Vec<Line> {
    let content = read_text(&node.local_path(file)).unwrap_or_default();
    let texts = assignments(&content).into_iter().flat_map(|(name, value)| match name.as_str() {
        "Environment" => words(&value),
        _ => vec![format!("{name}={value}")],
    });
    texts.map(|text| Line { file: file.to_owned(), text }).collect()
}

/// Keeps the last assignment to each name, even if that is empty.
fn without_overridden(mut lines: Vec<Line>) -> Vec<Line> {
    let mut names = BTreeSet::new();
    lines.reverse();
    lines.retain(|line| names.insert(line.text.split('=').next().map(str::to_owned)));
    lines.reverse();
    lines
}

/// The address that a kubelet without `--node-ip` chooses on this machine, or `None` if that is not
/// certain. The kubelet takes an address of the machine to which the Node's name resolves, and
/// otherwise the first address of the default route's interface.
pub(super) fn own_choice(node_name: &str) -> Option<IpAddr> {
    let resolved = match (node_name, 0).to_socket_addrs() {
        Ok(addresses) => Vec::from_iter(addresses.map(|address| address.ip())),
        Err(_) if resolves_own_name_by_module() => return None,
        Err(_) => Vec::new(),
    };
    let own = Vec::from_iter(resolved.into_iter().filter(|ip| has_address(*ip)));
    choose(&own, first_address_of_default_interface(run_ip))
}

/// If the interface has several addresses, such as a floating one, the first address need not be the
/// address from which the machine connects. `run_ip` returns the output of the command `ip`.
fn first_address_of_default_interface(
    run_ip: impl Fn(&[&str]) -> Option<String>,
) -> Option<IpAddr> {
    let word_after = |key: &str, text: String| {
        text.split_whitespace().skip_while(|word| *word != key).nth(1).map(str::to_owned)
    };
    let interface = word_after("dev", run_ip(&["route", "show", "default"])?)?;
    let addresses = run_ip(&["address", "show", "dev", &interface, "scope", "global"])?;
    word_after("inet", addresses)?.split('/').next()?.parse().ok()
}

fn run_ip(arguments: &[&str]) -> Option<String> {
    String::from_utf8(Command::new("ip").arg("-4").args(arguments).output().ok()?.stdout).ok()
}

/// The kubelet then gets all of the machine's addresses for its host name. This static binary loads
/// no such module.
fn resolves_own_name_by_module() -> bool {
    let sources = fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default();
    sources.lines().any(|line| line.starts_with("hosts:") && line.contains("myhostname"))
}

/// Only a single IPv4 address is certain. The kubelet may sort several addresses in another order,
/// and an interface usually has several IPv6 addresses.
fn choose(of_name: &[IpAddr], of_default_route: Option<IpAddr>) -> Option<IpAddr> {
    let is_usable = |ip: &&IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let usable = Vec::from_iter(of_name.iter().filter(is_usable).copied());
    if usable.is_empty() {
        return of_default_route.filter(IpAddr::is_ipv4);
    }
    let mut preferred = usable.into_iter().filter(IpAddr::is_ipv4);
    let first = preferred.next()?;
    preferred.all(|other| other == first).then_some(first)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const OWN_DROP_IN: &str = "/etc/systemd/system/kubelet.service.d/20-own.conf";
    const PACKAGED_DROP_IN: &str = "/usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf";
    const WANTED: [u8; 4] = [192, 0, 2, 7];

    fn node_with(files: &[(&str, &str)]) -> (TempDir, AgentArgs) {
        let root = tempfile::tempdir().unwrap();
        let node = AgentArgs { host_root: root.path().into(), ..AgentArgs::default() };
        fs::create_dir_all(root.path().join("etc/default")).unwrap();
        fs::create_dir_all(root.path().join("etc/sysconfig")).unwrap();
        for (file, content) in files {
            let path = node.local_path(Path::new(file));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        (root, node)
    }

    #[test]
    fn the_printed_command_sets_the_address_in_the_file_that_the_service_reads() {
        let of_join = "KUBELET_KUBEADM_ARGS=\"--node-ip=192.0.2.9\"";
        for (files, expected) in [
            (&[][..], DEBIAN_ENVIRONMENT),
            (&[(DEBIAN_ENVIRONMENT, "KUBELET_EXTRA_ARGS=")], DEBIAN_ENVIRONMENT),
            (&[(RPM_ENVIRONMENT, "KUBELET_EXTRA_ARGS=\"\"\n# --v=2")], RPM_ENVIRONMENT),
            (&[(PACKAGED_DROP_IN, "EnvironmentFile=-/etc/sysconfig/kubelet")], RPM_ENVIRONMENT),
            (&[(KUBEADM_FLAGS, of_join)], DEBIAN_ENVIRONMENT),
        ] {
            let (root, node) = node_with(files);
            let advice = Settings::with_those_of_kubeadm(&node).how_to_set_node_ip(WANTED.into());
            assert!(advice.ends_with(expected), "{advice}");
            let command = advice.lines().last().unwrap().replace(">> /", ">> ");
            let mut shell = Command::new("sh");
            assert!(shell.args(["-c", &command]).current_dir(&root).status().unwrap().success());
            let changed = Settings::with_those_of_kubeadm(&node);
            assert_eq!(changed.node_ips(), Some(vec![WANTED.into()]), "{files:?}");
        }
    }

    #[test]
    fn only_a_flag_that_systemd_passes_to_the_kubelet_counts() {
        let packaged = (PACKAGED_DROP_IN, "EnvironmentFile=-/etc/default/kubelet");
        let flag = "KUBELET_EXTRA_ARGS=--node-ip=192.0.2.7";
        let in_drop_in = format!("Environment=\"{flag}\"");
        let continued = "KUBELET_EXTRA_ARGS=\"--node-ip \\\n  192.0.2.7\"";
        for (files, counts) in [
            (&[(OWN_DROP_IN, in_drop_in.as_str()), (DEBIAN_ENVIRONMENT, EXTRA_ARGS)][..], false),
            (&[(RPM_ENVIRONMENT, flag)], false),
            (&[(OWN_DROP_IN, "EnvironmentFile=/etc/own.env"), ("/etc/own.env", flag)], true),
            (&[(DEBIAN_ENVIRONMENT, continued)], true),
        ] {
            let (_root, node) = node_with(&[&[packaged], files].concat());
            let expected = counts.then(|| vec![WANTED.into()]);
            assert_eq!(Settings::of_service(&node).node_ips(), expected, "{files:?}");
        }
    }

    #[test]
    fn no_command_is_printed_that_would_drop_the_administrators_flags() {
        for (file, content, verb) in [
            (DEBIAN_ENVIRONMENT, "KUBELET_EXTRA_ARGS=--max-pods=50", "Add"),
            (OWN_DROP_IN, "Environment=\"KUBELET_EXTRA_ARGS=--v=2\"", "Add"),
            (RPM_ENVIRONMENT, "KUBELET_EXTRA_ARGS=--node-ip=192.0.2.9", "Change"),
        ] {
            let (_root, node) = node_with(&[(file, content)]);
            let advice = Settings::of_service(&node).how_to_set_node_ip(WANTED.into());
            assert!(advice.starts_with(verb) && advice.contains(file), "{advice}");
        }
    }

    #[test]
    fn the_first_address_of_the_interface_wins_over_the_source_of_the_default_route() {
        let with_floating_address = |arguments: &[&str]| match arguments {
            ["route", ..] => Some("default via 192.0.2.1 dev eth0 src 192.0.2.7 metric 100".into()),
            ["address", "show", "dev", "eth0", ..] => Some(
                "2: eth0: <UP> mtu 1500
                    inet 198.51.100.9/32 scope global eth0
                    inet 192.0.2.7/24 scope global dynamic eth0"
                    .into(),
            ),
            _ => None,
        };
        let first = first_address_of_default_interface(with_floating_address);
        assert_eq!(first, Some([198, 51, 100, 9].into()));
        assert_eq!(first_address_of_default_interface(|_| None), None);
    }

    #[test]
    fn the_nodes_name_wins_over_the_default_route_and_a_doubt_gives_no_address() {
        for (of_name, of_default_route, expected) in [
            ("", "10.0.2.15", "10.0.2.15"),
            ("127.0.1.1 fe80::1", "10.0.2.15", "10.0.2.15"),
            ("fd00::7 192.0.2.7 192.0.2.7", "10.0.2.15", "192.0.2.7"),
            ("10.0.2.15 192.0.2.7", "10.0.2.15", ""),
            ("fd00::7", "10.0.2.15", ""),
            ("", "fd00::7", ""),
        ] {
            let addresses = of_name.split_whitespace().map(|ip| ip.parse().unwrap());
            let chosen = choose(&Vec::from_iter(addresses), of_default_route.parse().ok());
            assert_eq!(chosen, expected.parse().ok(), "{of_name}");
        }
    }
}
