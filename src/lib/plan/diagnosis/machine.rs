//! The facts about a machine apart from its etcd: its file systems, its API server and kubelet, and a
//! second etcd on the same port. `disks`, `control_plane` and `stray` have the rules for them.

/// A file system.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// A directory that is on it, or would be created on it.
    pub path: String,
    /// What that directory is for.
    pub content: Content,
    /// The bytes that are free.
    pub free: u64,
    /// Its size in bytes.
    pub size: u64,
    /// Whether it has no inode for another file.
    pub is_out_of_inodes: bool,
    /// Whether it is mounted for writing.
    pub mount: Mount,
}

/// What a directory is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Content {
    /// etcd's database or its write-ahead log.
    #[default]
    Data,
    /// The files of the container runtime or of systemd.
    Runtime,
}

/// How a file system is mounted for the programs of its machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mount {
    /// The machine's programs can write to the file system.
    Writable,
    /// The file system is read-only for the machine's programs.
    ReadOnly,
    /// The file system is read-only for this command, which cannot see the machine's own mounts.
    #[default]
    Unknown,
}

/// What keeps an API server from using etcd, other than a fault of this machine's etcd.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names of the fields say it")]
pub enum ApiServerFault {
    /// A call of etcd fails because of this flag.
    CannotConnect { flag: &'static str, error: String },
    /// It is configured for a relay at this URL, and the node has none.
    NoRelay { url: String },
    /// Its relay has a manifest, and accepts no connection.
    RelayDown { url: String, manifest: String, error: String },
    /// No member responds through its relay, which knows members at these client URLs.
    RelayReachesNoMember { url: String, members: Vec<String> },
    /// It has a manifest and no process.
    NotRunning { manifest: String, last_error: Option<String> },
}

/// What keeps a kubelet from reporting to the API.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names of the fields say it")]
pub enum KubeletFault {
    /// Its server is not at an address of this machine, and accepts no connection.
    Unreachable { kubeconfig: String, server: String, error: String },
    /// Its client certificate is for another Node. `source` says where its name comes from.
    OtherName { name: String, source: &'static str, certified: String },
}

/// A file in the static pod directory that defines the same pod as another.
#[derive(Clone, Debug)]
pub struct ManifestCopy {
    /// The copy's path.
    pub path: String,
    /// The original's file name.
    pub original: String,
}

/// Two etcds with different data and the same client port.
#[derive(Clone, Debug)]
pub struct Stray {
    /// The port.
    pub port: u16,
    /// The ID of the process that has the port.
    pub process: u32,
    /// The etcd in that process.
    pub running: Instance,
    /// The etcd that cannot start.
    pub configured: Instance,
}

/// One etcd of a machine.
#[derive(Clone, Debug)]
pub struct Instance {
    /// Where its settings were found.
    pub origin: String,
    /// Its data directory.
    pub data_dir: String,
    /// The revision of its database, if that can be read.
    pub revision: Option<i64>,
}
