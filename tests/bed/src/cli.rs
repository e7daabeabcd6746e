//! The subcommands of `bed`.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use etcd_operator_bed::faults::{self, Direction, Process, Signal};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::{
    ApiServerEtcd, Bed, Error, Family, Installer, Layout, Options, Result, State, binaries, cmd,
    down, lane, node, node_init,
};

/// A real Kubernetes control plane on one Linux machine.
#[derive(Parser)]
#[command(name = "bed", about)]
pub struct Arguments {
    /// The bed's folder [default: target/bed of the checkout]
    #[arg(long, env = "BED_DIR", global = true)]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Make a bed: nodes Ready, a temporary control plane on one boot etcd
    Up(Up),
    /// Take it away, in whatever state it is; built programs and frozen copies stay
    Down,
    /// How it stands
    Status {
        /// Print JSON
        #[arg(short, long, value_enum)]
        output: Option<Output>,
    },
    /// Cut the power of nodes: everything in them dies in the same instant, disks stay
    PowerCut(Names),
    /// Move the disks to loop devices, so that a power cut drops what was not synced; restarts
    /// all nodes
    LoopDisks,
    /// Switch nodes on
    Start {
        #[command(flatten)]
        names: Names,
        /// Wait for the API's /readyz and print how long it took
        #[arg(long)]
        wait: bool,
    },
    /// Give a node an empty disk (with kubeadm: empty etcd's data directory); it is off afterwards
    Wipe {
        /// Node
        node: String,
    },
    /// Cut the link between two nodes, or a node and `lb`
    Partition {
        /// Node or `lb`
        a: String,
        /// Node or `lb`
        b: String,
        /// Only A no longer hears B
        #[arg(long)]
        one_way: bool,
    },
    /// Make a node's link bad, in both directions
    Link {
        /// Node
        node: String,
        /// Packets lost, e.g. 30%
        #[arg(long)]
        loss: Option<String>,
        /// Bits per second, e.g. 1mbit
        #[arg(long)]
        rate: Option<String>,
    },
    /// Take all network faults back
    Heal,
    /// Stop a process where it stands (SIGSTOP)
    Pause(Target),
    /// Let a paused process go on (SIGCONT)
    Resume(Target),
    /// Kill a process (SIGKILL)
    Kill {
        #[command(flatten)]
        target: Target,
        /// SIGTERM instead
        #[arg(long)]
        term: bool,
    },
    /// Run a command inside a node
    Exec {
        /// Node
        node: String,
        /// Command and arguments
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Build the operator, load its image, kubectl apply -k
    Install,
    /// On blank machines, after `kubeadm init`: copy the credentials to the host and to kube-proxy
    TakeCredentials {
        /// The node on which `kubeadm init` has run
        node: String,
    },
    /// Import an image archive into all nodes that are on
    LoadImage {
        /// An OCI or Docker archive
        archive: PathBuf,
    },
    /// Replace the temporary control plane by one on each node, on the new etcd
    Handover {
        /// What the API servers list [default: the relay; without relays what the operator
        /// published, else all seats]
        #[arg(long, value_delimiter = ',')]
        etcd_servers: Vec<String>,
    },
    /// Cut the power of all nodes and keep a copy of their disks
    Freeze {
        /// Name of the copy
        name: String,
    },
    /// Put frozen disks back and switch all nodes on
    Thaw {
        /// Name of the copy
        name: String,
    },
    /// Build all that scenarios need, and make the machine ready for lanes; `down` ends them all
    PrepareLanes,
    /// Run a command where it can have a bed of its own, beside those of other lanes
    Lane {
        /// Which lane; each is for one command at a time
        number: u8,
        /// Command and arguments
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    #[command(hide = true)]
    NodeLaunch { node: String },
    #[command(hide = true)]
    NodeInit { node: String },
    #[command(hide = true)]
    NodeLoadOperator,
}

#[derive(Args)]
struct Up {
    /// Number of nodes, 1 to 6
    #[arg(long, env = "BED_NODES", default_value_t = 3)]
    nodes: u8,
    /// The IP families of nodes, pods and Services; etcd and the API use the first
    #[arg(long, env = "BED_FAMILY", value_enum, default_value = "ipv4")]
    family: Family,
    /// The node with boot etcd and the temporary control plane
    #[arg(long, env = "BOOT_NODE", default_value = "cp1")]
    boot_node: String,
    /// What the temporary API server lists in --etcd-servers
    #[arg(long, value_enum, default_value = "all")]
    api_server_etcd: EtcdList,
    /// 1.30, 1.33, 1.34 or 1.38 [default: 1.34 if micromamba is on the PATH, else 1.38]
    #[arg(long, env = "KUBERNETES_VERSION")]
    kubernetes_version: Option<String>,
    /// Create the cluster with kubeadm init and join, and load the operator's image
    #[arg(long, conflicts_with = "api_server_etcd")]
    kubeadm: bool,
    /// With --kubeadm: only prepare the machines, for `etcd-operator boot` and `kubeadm init`
    #[arg(long, requires = "kubeadm")]
    blank: bool,
    /// Do not build the operator, which will come from a package
    #[arg(long)]
    no_build: bool,
}

#[derive(Args)]
struct Names {
    /// Nodes
    nodes: Vec<String>,
    /// All nodes
    #[arg(long)]
    all: bool,
}

impl Names {
    fn resolve(&self, options: &Options) -> Result<Vec<Node>> {
        if self.all {
            return Ok(options.all());
        }
        if self.nodes.is_empty() {
            return Err(Error::State("name at least one node, or --all".into()));
        }
        self.nodes.iter().map(|name| options.node(name)).collect()
    }
}

#[derive(Args)]
struct Target {
    /// Node
    node: String,
    /// etcd, boot-etcd, keeper, relay, agent, controller, kube-apiserver, kubelet, kube-proxy or
    /// containerd
    process: Process,
}

#[derive(Clone, Copy, ValueEnum)]
enum EtcdList {
    Relay,
    All,
    BootOnly,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Json,
}

/// Runs a verb.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    if let Verb::NodeLoadOperator = arguments.verb {
        // Runs inside a node, where there is no bed folder.
        return node_init::load_operator(Path::new("/run/bed/images")).map(|()| ExitCode::SUCCESS);
    }
    let layout = Layout::find(arguments.dir.as_deref())?;
    let open = || Bed::open(layout.clone());
    let done = match &arguments.verb {
        Verb::Up(up) => create_bed(layout, up),
        Verb::Down => down(&layout),
        Verb::Status { output } => status(&open()?, *output),
        Verb::PowerCut(names) => {
            let bed = open()?;
            bed.power_cut(&names.resolve(bed.options())?)
        }
        Verb::LoopDisks => open()?.use_loop_disks(),
        Verb::Start { names, wait } => {
            let bed = open()?;
            bed.start(&names.resolve(bed.options())?)?;
            if *wait { report_api_ready(&bed) } else { Ok(()) }
        }
        Verb::Wipe { node } => {
            let bed = open()?;
            bed.wipe(&bed.options().node(node)?)
        }
        Verb::Partition { a, b, one_way } => {
            let direction = if *one_way { Direction::OneWay } else { Direction::Both };
            faults::partition(open()?.options(), a, b, direction)
        }
        Verb::Link { loss: None, rate: None, .. } => {
            Err(Error::State("link: give --loss, --rate or both".into()))
        }
        Verb::Link { node, loss, rate } => {
            faults::link(&open()?.options().node(node)?, loss.as_deref(), rate.as_deref())
        }
        Verb::Heal => faults::heal(open()?.options()),
        Verb::Pause(target) => signal(&open()?, target, Signal::Pause),
        Verb::Resume(target) => signal(&open()?, target, Signal::Resume),
        Verb::Kill { target, term } => {
            signal(&open()?, target, if *term { Signal::Terminate } else { Signal::Kill })
        }
        Verb::Exec { node, command } => return exec(&open()?.options().node(node)?, command),
        Verb::Install => {
            let bed = open()?;
            binaries::compile_operator(&layout, bed.options().operator)?;
            bed.install()
        }
        Verb::TakeCredentials { node } => {
            let bed = open()?;
            bed.take_credentials_of_boot(&bed.options().node(node)?)
        }
        Verb::LoadImage { archive } => open()?.load_image(archive),
        Verb::Handover { etcd_servers } => open()?.handover(etcd_servers),
        Verb::Freeze { name } => open()?.freeze(name),
        Verb::Thaw { name } => {
            cmd::catch_signals()?;
            Bed::thaw(layout, name).map(|_| ())
        }
        Verb::PrepareLanes => lane::prepare(&layout),
        Verb::Lane { number, command } => lane::enter(&layout, *number, command),
        Verb::NodeLaunch { node } => launch_node(&layout, node),
        Verb::NodeInit { node } => init_node(&layout, node),
        Verb::NodeLoadOperator => Ok(()),
    };
    done.map(|()| ExitCode::SUCCESS)
}

fn create_bed(layout: Layout, up: &Up) -> Result<()> {
    cmd::catch_signals()?;
    let api_server_etcd = match up.api_server_etcd {
        EtcdList::Relay => ApiServerEtcd::Relay,
        EtcdList::All => ApiServerEtcd::All,
        EtcdList::BootOnly => ApiServerEtcd::BootOnly,
    };
    let kubernetes = up.kubernetes_version.clone().unwrap_or_default();
    let options = Options {
        nodes: up.nodes,
        installer: if up.kubeadm { Installer::Kubeadm } else { Installer::Boot },
        is_blank: up.blank,
        family: up.family,
        boot_node: up.boot_node.clone(),
        api_server_etcd,
        kubernetes,
        ..Options::default()
    };
    // Build before the API server starts: its backoff for reaching a new member grows with its
    // uptime.
    if !up.no_build {
        binaries::compile_operator(&layout, options.operator)?;
    }
    let bed = Bed::up(layout, options)?;
    if up.blank {
        let tool = if bed.options().has_etcd_3_5() { "etcd-3.5" } else { "etcd" };
        bed.load_etcd(tool, &format!("v{}", bed.options().etcd_version()))?;
    }
    if up.kubeadm && !up.no_build { bed.load_operator() } else { Ok(()) }
}

fn report_api_ready(bed: &Bed) -> Result<()> {
    println!(
        "/readyz ok {:.1} s after the last node was switched on",
        bed.wait_api()?.as_secs_f32()
    );
    Ok(())
}

fn launch_node(layout: &Layout, name: &str) -> Result<()> {
    node::launch(layout, &State::load(layout)?.options.node(name)?)
}

fn init_node(layout: &Layout, name: &str) -> Result<()> {
    let options = State::load(layout)?.options;
    node_init::main(layout, &options, &options.node(name)?)
}

fn signal(bed: &Bed, target: &Target, signal: Signal) -> Result<()> {
    let pids = faults::signal(&bed.options().node(&target.node)?, target.process, signal)?;
    let pids: Vec<_> = pids.iter().map(ToString::to_string).collect();
    println!("{signal:?} {:?} on {}: PID {}", target.process, target.node, pids.join(" "));
    Ok(())
}

fn exec(node: &Node, command: &[String]) -> Result<ExitCode> {
    let error = node::inside(node)?.args(command).exec();
    Err(Error::State(format!("nsenter: {error}")))
}

fn status(bed: &Bed, output: Option<Output>) -> Result<()> {
    let status = bed.status()?;
    if output == Some(Output::Json) {
        let text = serde_json::to_string_pretty(&status)
            .map_err(|source| Error::Json { what: "status".into(), source })?;
        println!("{text}");
        return Ok(());
    }
    let phase = match bed.options().installer {
        Installer::Kubeadm => "kubeadm".to_owned(),
        Installer::Boot if status.handed_over => {
            format!("handed over, boot node {}", status.boot_node)
        }
        Installer::Boot => format!("temporary control plane, boot node {}", status.boot_node),
    };
    let readiness = if status.api_ready { "ready" } else { "NOT READY" };
    println!("API {} {readiness} ({phase})", bed.url());
    println!("API servers in use: {}", status.api_servers.join(" "));
    for node in &status.nodes {
        let ready = match node.ready {
            Some(true) => "Ready",
            Some(false) => "NotReady",
            None => "unknown",
        };
        let on = if node.on { "on" } else { "off" };
        println!("{:5} {:12} {on:4} {ready:9} {}", node.name, node.ip, node.faults.join("; "));
    }
    Ok(())
}
