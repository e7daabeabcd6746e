//! Disks that lose what was not synced when their node loses its power.
//!
//! Each is ext4 in a loop device. It is mounted below [`RUN`], where `down` unmounts everything,
//! and a link in the node's folder leads there. The kernel frees a device with its last mount, so
//! also when a lane ends.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::bed::Bed;
use crate::cmd::{progress, run, wait_for};
use crate::error::{At, Error, Result};
use crate::layout::{Layout, Node, RUN};

/// The paths on a node that get a file system, with its name and its size, which is sparse. On a
/// single one, etcd's syncs would commit every change of the manifests too.
const DISKS: [(&str, &str, u64); 2] =
    [("var/lib", "lib", 32 << 30), ("etc/kubernetes", "kubernetes", 64 << 20)];
/// ext4 must not make up for a missing sync, by flushing a file at its rename or by committing
/// every 5 s. The machine's page cache is the medium, so no barrier has to reach its disk.
const OPTIONS: &str = "loop,noauto_da_alloc,commit=600,barrier=0,noinit_itable";
/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` on each argument. It is in Perl because
/// the workspace forbids the unsafe code that an ioctl takes.
const SHUT_DOWN: &str = r#"for (@ARGV) {
    my $flags = pack("L", 2);
    open(my $dir, "<", $_) or die "$_: $!";
    ioctl($dir, 0x8004587d, $flags) or die "$_: $!";
}"#;

/// One file system of a node.
pub(crate) struct Disk {
    image: PathBuf,
    size: u64,
    mount_point: PathBuf,
    /// Its path in the node's folder.
    link: PathBuf,
    /// containerd's store, if it belongs here. That stays on the machine's file system, because it
    /// is hard-linked from the cache.
    store: Option<PathBuf>,
}

impl Bed {
    /// Cuts the power of all nodes, moves their disks to loop devices, and switches them on.
    ///
    /// # Errors
    /// If the machine has no loop device.
    pub fn use_loop_disks(&self) -> Result<()> {
        self.use_small_loop_disks(u64::MAX)
    }

    /// Like [`Self::use_loop_disks`], with file systems of at most so many bytes. etcd, the operator
    /// and the kubelet share one.
    ///
    /// # Errors
    /// If the machine has no loop device, or a node's files do not fit.
    pub fn use_small_loop_disks(&self, bytes: u64) -> Result<()> {
        run(&["losetup", "--find"]).map_err(|why| {
            Error::Missing(format!("  a loop device, for disks that lose unsynced data: {why}"))
        })?;
        let nodes = self.options().all();
        if !mounted(&nodes).is_empty() {
            return Ok(());
        }
        self.power_cut(&nodes)?;
        for disk in nodes.iter().flat_map(|node| Disk::all(&self.layout, node)) {
            Disk { size: disk.size.min(bytes), ..disk }.create()?;
        }
        progress("from now on a power cut drops what was not synced");
        self.start(&nodes)
    }
}

/// The disks of these nodes that are in loop devices.
pub(crate) fn mounted(nodes: &[Node]) -> Vec<Disk> {
    let layout = crate::state::claimed().and_then(|dir| Layout::find(Some(&dir)).ok());
    let all =
        layout.iter().flat_map(|layout| nodes.iter().flat_map(move |it| Disk::all(layout, it)));
    all.filter(|disk| disk.link.is_symlink()).collect()
}

/// Makes all further writes fail, and drops those that have not reached the devices.
pub(crate) fn shut_down(disks: &[Disk]) -> Result<()> {
    if disks.is_empty() {
        return Ok(());
    }
    let mut command = ["perl", "-e", SHUT_DOWN].map(Path::new).to_vec();
    command.extend(disks.iter().map(|disk| disk.mount_point.as_path()));
    run(&command).map(drop)
}

impl Disk {
    fn all(layout: &Layout, node: &Node) -> [Self; 2] {
        DISKS.map(|(path, name, size)| Self {
            image: layout.disk(node, &format!("{name}.img")),
            size,
            // The node's relative links from one disk to the other also work on the host.
            mount_point: Path::new(RUN).join("disks").join(&node.name).join(path),
            link: layout.disk(node, path),
            store: (path == "var/lib").then(|| layout.disk(node, "containerd")),
        })
    }

    fn create(self) -> Result<()> {
        let Self { image, mount_point, link, .. } = &self;
        fs::File::create(image).and_then(|file| file.set_len(self.size)).at(image)?;
        run_on(&["mkfs.ext4", "-q", "-E", "lazy_itable_init,lazy_journal_init"], &[image])?;
        if let Some(store) = &self.store {
            fs::rename(link.join("containerd"), store).at(store)?;
        }
        self.mount()?;
        fs::remove_dir(mount_point.join("lost+found")).at(mount_point)?;
        run_on(&["cp", "--archive", "--no-target-directory"], &[link, mount_point])?;
        run_on(&["sync", "--file-system"], &[mount_point])?;
        fs::remove_dir_all(link).at(link)?;
        std::os::unix::fs::symlink(mount_point, link).at(link)
    }

    fn mount(&self) -> Result<()> {
        fs::create_dir_all(&self.mount_point).at(&self.mount_point)?;
        run_on(&["mount", "-t", "ext4", "-o", OPTIONS], &[&self.image, &self.mount_point])?;
        let Some(store) = &self.store else { return Ok(()) };
        let inside = self.mount_point.join("containerd");
        fs::create_dir_all(&inside).at(&inside)?;
        run_on(&["mount", "--bind"], &[store, &inside]).map(drop)
    }

    /// Mounts the file system again after [`shut_down`], which replays its journal.
    pub(crate) fn recover(&self) -> Result<()> {
        run_on(&["umount", "--recursive", "--lazy"], &[&self.mount_point])?;
        // This detaches the copies of the mount in other mount namespaces.
        fs::remove_dir(&self.mount_point).at(&self.mount_point)?;
        // Until then, `mount` would find the file system that is shut down.
        wait_for(
            "the loop device to be freed",
            Duration::from_secs(30),
            "losetup",
            || match run_on(&["losetup", "--associated"], &[&self.image]) {
                Ok(devices) if devices.is_empty() => Ok(()),
                Ok(devices) => Err(devices),
                Err(error) => Err(error.to_string()),
            },
        )?;
        self.mount()
    }
}

fn run_on(command: &[&str], paths: &[&Path]) -> Result<String> {
    run(&command.iter().map(Path::new).chain(paths.iter().copied()).collect::<Vec<_>>())
}
