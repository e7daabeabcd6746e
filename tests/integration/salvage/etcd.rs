//! A plain etcd of one member, which may be started on damaged data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use etcd_client::{Client, ConnectOptions, GetOptions, Permission, PermissionType};
use etcd_operator_test_etcd::{Member, ports};
use tokio::runtime::Runtime;

/// An etcd that neither serves nor exits in this time hangs.
const PATIENCE: Duration = Duration::from_secs(20);
/// What the only member logs when its log is behind its database.
const HANGS: &str = "failed to publish local member";

/// Each key with its revisions, its version, its lease and its value.
pub type Keys = BTreeMap<Vec<u8>, ([i64; 4], Vec<u8>)>;

/// One version of etcd, with the ports that each of its processes uses in turn.
pub struct Program {
    dir: PathBuf,
    pub peer: String,
    pub url: String,
}

pub struct Etcd {
    member: Member,
    pub client: Client,
    pub runtime: Runtime,
}

/// The clients of an etcd with authentication. `app` may use only the keys under `app/`.
pub struct Users {
    pub root: Client,
    pub app: Client,
}

impl Program {
    pub fn new(etcd: &Path) -> Self {
        Self {
            dir: etcd.parent().unwrap().into(),
            peer: ports::url("http"),
            url: ports::url("http"),
        }
    }

    /// Runs `etcdutl snapshot restore`, and returns whether that succeeded.
    pub fn restore(&self, snapshot: &Path, data: &Path, flags: &[&str]) -> bool {
        let mut command = Command::new(self.dir.join("etcdutl"));
        command.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(data).args(flags);
        command.args(["--initial-advertise-peer-urls", &self.peer, "--initial-cluster"]);
        command.arg(format!("default={}", self.peer));
        let mut process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let started = Instant::now();
        // A cycle among damaged pages may keep it busy for ever.
        while process.try_wait().unwrap().is_none() && started.elapsed() < PATIENCE {
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = process.kill();
        process.wait().unwrap().success()
    }

    /// Returns etcd once it serves, or else its log.
    pub fn start(&self, data: &Path, flags: &[&str]) -> Result<Etcd, String> {
        self.start_unless(data, flags, |log| log.contains(HANGS))
    }

    /// Like `start`, for a new member of a running cluster. Applying the leader's snapshot resets the
    /// peer connections, which can drop the member's first request. It then logs `HANGS` and retries.
    pub fn join(&self, data: &Path, flags: &[&str]) -> Result<Etcd, String> {
        self.start_unless(data, flags, |_log| false)
    }

    fn start_unless(
        &self,
        data: &Path,
        flags: &[&str],
        shows_hang: fn(&str) -> bool,
    ) -> Result<Etcd, String> {
        let mut member = Member::at("default", &self.url, &self.peer);
        member.program = self.dir.join("etcd");
        member.set_flag("data-dir", data.display());
        member.set_flag("snapshot-count", 1000);
        // Without syncs bbolt grows its file in another way, and the files are the subject here.
        member.set_flag("unsafe-no-fsync", "false");
        member.flags.extend(flags.iter().map(ToString::to_string));
        member.start();
        let started = Instant::now();
        while !member.has_served() {
            if !member.is_running() || shows_hang(&member.log()) || started.elapsed() > PATIENCE {
                return Err(member.log());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(Client::connect([&self.url], None)).unwrap();
        Ok(Etcd { member, client, runtime })
    }
}

impl Etcd {
    pub fn pid(&self) -> u32 {
        self.member.pid()
    }

    /// The keys at a revision, or at the current one for 0, and the current revision.
    pub fn keys(&self, revision: i64) -> Result<(Keys, i64), etcd_client::Error> {
        self.read_all(GetOptions::new().with_revision(revision))
    }

    /// The keys and the revision that this member has applied. A learner serves no other read.
    pub fn local_keys(&self) -> Result<(Keys, i64), etcd_client::Error> {
        self.read_all(GetOptions::new().with_serializable())
    }

    fn read_all(&self, options: GetOptions) -> Result<(Keys, i64), etcd_client::Error> {
        let mut kv = self.client.kv_client().max_decoding_message_size(usize::MAX);
        let options = options.with_all_keys();
        let all = self.runtime.block_on(kv.get("", Some(options)))?;
        let keys = all.kvs().iter().map(|it| {
            let numbers = [it.create_revision(), it.mod_revision(), it.version(), it.lease()];
            (it.key().to_vec(), (numbers, it.value().to_vec()))
        });
        Ok((keys.collect(), all.header().unwrap().revision()))
    }

    pub fn enable_authentication(&self, program: &Program) -> Users {
        let log_in = async |name: &str| {
            let options = ConnectOptions::new().with_user(name, "secret");
            Client::connect([&program.url], Some(options)).await.unwrap()
        };
        self.runtime.block_on(async {
            let mut client = self.client.clone();
            for name in ["root", "app"] {
                client.user_add(name, "secret", None).await.unwrap();
                client.role_add(name).await.unwrap();
                client.user_grant_role(name, name).await.unwrap();
            }
            let permission = Permission::new(PermissionType::Readwrite, "app/").with_prefix();
            client.role_grant_permission("app", permission).await.unwrap();
            client.auth_enable().await.unwrap();
            Users { root: log_in("root").await, app: log_in("app").await }
        })
    }

    pub fn save(&self, file: &Path) {
        let mut bytes = Vec::new();
        self.runtime.block_on(async {
            let mut stream = self.client.clone().snapshot().await.unwrap();
            while let Some(chunk) = stream.message().await.unwrap() {
                bytes.extend(chunk.blob());
            }
        });
        std::fs::write(file, bytes).unwrap();
    }
}
