//! A node from outside: start, power cut, wipe, commands inside.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cmd::wait_for;
use crate::error::{At, Error, Result};
use crate::layout::{BOOT_CLIENT_PORT, BootEtcd, Installer, Layout, Node, Options, RUN, write};
use crate::{cgroup, config, images, loop_disks, manifests, network, pki};

/// Makes a node's disk: keys, configuration, images; on the boot node also the temporary control
/// plane.
pub fn create_disk(layout: &Layout, options: &Options, node: &Node, store: &Path) -> Result<()> {
    let disk = layout.disk(node, "");
    if disk.exists() {
        fs::remove_dir_all(&disk).at(&disk)?;
    }
    for dir in ["var/lib/kubelet", "var/lib/cni", "var/log", "etc/kubernetes"] {
        let dir = layout.disk(node, dir);
        fs::create_dir_all(&dir).at(&dir)?;
    }
    images::link_store(store, &layout.disk(node, "var/lib/containerd"))?;
    if options.installer == Installer::Kubeadm {
        return config::create_runtime(layout, node);
    }
    pki::create_for_node(layout, options, node)?;
    config::create_for_node(layout, options, node)?;
    if node.name == options.boot_node {
        create_temporary_control_plane(layout, options, node)
    } else {
        Ok(())
    }
}

/// Writes the manifests of boot etcd and of the temporary control plane.
pub fn create_temporary_control_plane(
    layout: &Layout,
    options: &Options,
    node: &Node,
) -> Result<()> {
    for (file, manifest) in manifests::boot(options, node) {
        let path = layout.disk(node, "etc/kubernetes/manifests").join(file);
        write(&path, config::pretty(&manifest), 0o600)?;
    }
    let endpoint = match options.boot_etcd {
        BootEtcd::AtNodeAddress => {
            crate::boot_etcd::write_files(layout, options, node)?;
            manifests::boot_client_url(node)
        }
        BootEtcd::Bootkube => {
            let manifest = config::pretty(&crate::bootkube::boot_etcd(options));
            write(&layout.disk(node, crate::boot_etcd::MANIFEST), manifest, 0o600)?;
            crate::bootkube::create_secrets(layout, node)?;
            format!("https://127.0.0.1:{BOOT_CLIENT_PORT}")
        }
    };
    crate::relay::install(layout, options, node, &[endpoint])
}

/// Switches a node on. Returns when its init runs; the kubelet follows in a second or two.
pub fn start(layout: &Layout, options: &Options, node: &Node) -> Result<()> {
    if init_pid(node).is_some() {
        return Ok(());
    }
    let disk = layout.disk(node, "etc/kubernetes");
    if !disk.exists() {
        return Err(Error::State(format!(
            "node {} has no disk at {}: bed up",
            node.name,
            disk.display()
        )));
    }
    cgroup::destroy(Some(&node.name))?;
    cgroup::create(&node.name)?;
    network::create_node(options, node)?;
    let root = Path::new(RUN).join("root").join(&node.name);
    fs::create_dir_all(&root).at(&root)?;
    let log = layout.disk(node, "var/log/init.log");
    let out = fs::File::options().create(true).append(true).open(&log).at(&log)?;
    let mut command = Command::new("setsid");
    command.arg(layout.bin("bed")).arg("--dir").arg(&layout.dir).args(["node-launch", &node.name]);
    command.current_dir("/").stdin(Stdio::null()).stdout(out.try_clone().at(&log)?).stderr(out);
    let mut child =
        command.spawn().map_err(|e| Error::State(format!("node {}: {e}", node.name)))?;
    let hint = log.to_string_lossy().into_owned();
    wait_for(&format!("the init of {}", node.name), Duration::from_secs(120), &hint, || {
        if let Ok(Some(status)) = child.try_wait() {
            return Err(format!("it ended: {status}"));
        }
        init_pid(node).ok_or_else(|| "not there yet".to_owned())
    })?;
    // v2 refuses controllers for the children of a cgroup with processes of its own, and unshare's
    // is one.
    if cgroup::hierarchies()?.iter().all(|h| h.options.is_none()) {
        cgroup::create("launch")?;
        cgroup::join("launch", child.id())?;
    }
    Ok(())
}

/// The process that becomes a node: joins the node's cgroups, then its namespaces.
///
/// # Errors
/// Only if it fails; else it is replaced.
pub fn launch(layout: &Layout, node: &Node) -> Result<()> {
    cgroup::join(&node.name, std::process::id())?;
    let error = Command::new("nsenter")
        .arg(format!("--net=/run/netns/{}", node.netns()))
        .args([
            "unshare",
            "--mount",
            "--uts",
            "--ipc",
            "--pid",
            "--cgroup",
            "--fork",
            "--kill-child=SIGKILL",
            "--",
        ])
        .arg(layout.bin("bed"))
        .arg("--dir")
        .arg(&layout.dir)
        .args(["node-init", &node.name])
        .exec();
    Err(Error::State(format!("nsenter: {error}")))
}

/// The init of a running node, as the host numbers it.
#[must_use]
pub fn init_pid(node: &Node) -> Option<i32> {
    let processes = fs::read_dir("/proc").ok()?.flatten();
    processes.filter_map(|e| e.file_name().to_str()?.parse::<i32>().ok()).find(|pid| {
        let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let arguments: Vec<_> = arguments.split(|b| *b == 0).filter(|a| !a.is_empty()).collect();
        let [.., verb, name] = arguments.as_slice() else {
            return false;
        };
        *verb == b"node-init" && *name == node.name.as_bytes() && is_first_of_namespace(*pid)
    })
}

/// Whether a process is number 1 of a PID namespace just below the host's.
fn is_first_of_namespace(pid: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|l| l.strip_prefix("NSpid:")).unwrap_or_default();
    let pids: Vec<_> = line.split_whitespace().collect();
    pids.len() >= 2 && pids.last() == Some(&"1")
}

/// Like [`power_cut_all`], for one node.
///
/// # Errors
/// If a process of the node survives.
pub fn power_cut(node: &Node) -> Result<()> {
    power_cut_all(std::slice::from_ref(node))
}

/// Cuts the power of nodes. The links go down first, so that no peer receives a FIN. Then disks in
/// loop devices stop, and all processes are killed at once.
///
/// # Errors
/// If a process survives, or a disk cannot be mounted again.
pub fn power_cut_all(nodes: &[Node]) -> Result<()> {
    let inits: Vec<_> = nodes.iter().filter_map(init_pid).collect();
    let disks = loop_disks::mounted(nodes);
    nodes.iter().for_each(network::unplug);
    loop_disks::shut_down(&disks)?;
    for pid in inits.into_iter().filter_map(rustix::process::Pid::from_raw) {
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
    nodes.iter().try_for_each(clean_up)?;
    disks.iter().try_for_each(loop_disks::Disk::recover)
}

fn clean_up(node: &Node) -> Result<()> {
    cgroup::destroy(Some(&node.name))?;
    network::remove_node(node);
    let root = Path::new(RUN).join("root").join(&node.name);
    let _ = fs::remove_dir(&root);
    Ok(())
}

/// Whether this init is still mounting its node's file system. A process that has ended is not.
fn has_root_of_host(pid: i32) -> bool {
    let device = |path: &str| fs::metadata(path).ok().map(|metadata| metadata.dev());
    device(&format!("/proc/{pid}/root")) == device("/")
}

/// A command inside a node. Waits until a node that is booting has its own root, because the command
/// would otherwise act on the host's files.
///
/// # Errors
/// If the node is off.
pub fn inside(node: &Node) -> Result<Command> {
    let pid = init_pid(node).ok_or_else(|| {
        Error::State(format!("node {} is off: bed start {}", node.name, node.name))
    })?;
    if has_root_of_host(pid) {
        let what = format!("the file system of {}", node.name);
        wait_for(&what, Duration::from_secs(120), "the node's var/log/init.log", || {
            if has_root_of_host(pid) { Err("not mounted yet".to_owned()) } else { Ok(()) }
        })?;
    }
    let mut command = Command::new("nsenter");
    command.arg(format!("--target={pid}"));
    // --root and --wd without a value: the init's, not the host's.
    command
        .args(["--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root", "--wd", "--"]);
    Ok(command)
}

/// `bash` inside a node, as its administrator has it: with nothing of this machine's environment,
/// and with only the programs of a minimal node on its `PATH`.
///
/// # Errors
/// If the node is off.
pub fn shell(node: &Node) -> Result<Command> {
    let mut command = inside(node)?;
    let path = format!("PATH=/{}", crate::node_init::PROGRAMS_DIR);
    command.args(["env", "--ignore-environment", &path, "HOME=/run/blank", "bash"]);
    Ok(command)
}

/// Runs a command inside a node and returns its stdout.
///
/// # Errors
/// If the node is off or the command fails.
pub fn exec(node: &Node, args: &[&str]) -> Result<String> {
    let mut command = inside(node)?;
    let line = format!("{}: {}", node.name, args.join(" "));
    let output = command.args(args).stdin(Stdio::null()).output();
    let failed =
        |status: String, output: String| Error::Command { command: line.clone(), status, output };
    let output = output.map_err(|e| failed(e.to_string(), String::new()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(failed(
        output.status.to_string(),
        String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    ))
}
