//! Object stores for the tests of backups, each with TLS and a CA of its own: a real server that speaks S3 (versitygw over a directory), Microsoft's
//! emulator of Azure's Blob Storage (azurite), and Google's Cloud Storage, whose XML API is that of S3 behind another door (`tests/bed/go/gcs`).
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a test ends by it"
)]

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::Layout;
use crate::binaries;

/// Access key ID of S3; the account of Azure.
pub const ID: &str = "admin";
/// Secret access key of S3.
pub const SECRET: &str = "open-sesame";
/// The account's key of Azure.
pub const AZURE_KEY: &str = "b3Blbi1zZXNhbWU=";
/// The bucket that is there, but for Azure's, where it has to be made.
pub const BUCKET: &str = "bucket";

/// What a server speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speaks {
    /// S3.
    S3,
    /// Azure's Blob Storage.
    Azure,
    /// Google's Cloud Storage.
    Google,
}

/// The server; it ends when this is dropped.
pub struct Server {
    speaks: Speaks,
    dir: tempfile::TempDir,
    address: String,
    /// The CA of its certificate, PEM.
    pub ca: String,
    process: Option<Child>,
    /// Where Google's has its objects.
    behind: Option<Box<Server>>,
}

impl Server {
    /// One that speaks S3, at an address of this machine, on a free port. Needs `S3_BIN`.
    #[must_use]
    pub fn up(ip: &str) -> Self {
        Self::that(Speaks::S3, ip)
    }

    /// One that speaks this. Google's needs `S3_BIN`, too, and Go; Azure's needs npm.
    #[must_use]
    pub fn that(speaks: Speaks, ip: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let issuer =
            rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap())
                .unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let leaf = rcgen::CertificateParams::new(vec![ip.to_owned()])
            .unwrap()
            .signed_by(&key, &issuer)
            .unwrap();
        std::fs::write(dir.path().join("tls.crt"), leaf.pem()).unwrap();
        std::fs::write(dir.path().join("tls.key"), key.serialize_pem()).unwrap();
        for sub in [&format!("data/{BUCKET}"), "meta"] {
            std::fs::create_dir_all(dir.path().join(sub)).unwrap();
        }
        let port = std::net::TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap().port();
        let behind = (speaks == Speaks::Google).then(|| Box::new(Self::up(ip)));
        let mut server = Self {
            speaks,
            dir,
            address: format!("{ip}:{port}"),
            ca: issuer.pem(),
            process: None,
            behind,
        };
        server.start();
        server
    }

    /// Its URL; of Azure's the account's.
    #[must_use]
    pub fn endpoint(&self) -> String {
        match self.speaks {
            Speaks::Azure => format!("https://{}/{ID}", self.address),
            Speaks::S3 | Speaks::Google => format!("https://{}", self.address),
        }
    }

    /// The key of Google's service account, JSON.
    #[must_use]
    pub fn service_account(&self) -> String {
        std::fs::read_to_string(self.path("account.json")).unwrap()
    }

    /// A file or folder of its own; of S3: `data/<bucket>/…`.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self) -> Command {
        let layout = Layout::find(None).unwrap();
        // It ends with the thread that began it, whatever ends that.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]);
        let (ip, port) = self.address.rsplit_once(':').unwrap();
        match (self.speaks, &self.behind) {
            (Speaks::Azure, _) => {
                command
                    .arg("node")
                    .arg(binaries::azurite(&layout).unwrap())
                    .args(["--silent", "--disableTelemetry"]);
                command
                    .args(["--blobHost", ip, "--blobPort", port, "--location"])
                    .arg(self.path("data"));
                command.env("AZURITE_ACCOUNTS", format!("{ID}:{AZURE_KEY}"));
            }
            (Speaks::Google, Some(behind)) => {
                command
                    .arg(binaries::own(&layout, "gcs").unwrap().join("gcs"))
                    .args(["--listen", &self.address]);
                command
                    .args(["--store", &behind.endpoint(), "--store-ca"])
                    .arg(self.path("store-ca.crt"));
                command
                    .arg("--account")
                    .arg(self.path("account.json"))
                    .env("STORE_ID", ID)
                    .env("STORE_SECRET", SECRET);
                std::fs::write(self.path("store-ca.crt"), &behind.ca).unwrap();
            }
            (Speaks::S3 | Speaks::Google, _) => {
                let bin = std::env::var("S3_BIN")
                    .expect("S3_BIN: the folder that tests/tools.sh s3 prints");
                command.arg(Path::new(&bin).join("versitygw"));
                command.args([
                    "--access",
                    ID,
                    "--secret",
                    SECRET,
                    "--region",
                    "us-east-1",
                    "--quiet",
                    "--port",
                    &self.address,
                ]);
            }
        }
        command.arg("--cert").arg(self.path("tls.crt")).arg("--key").arg(self.path("tls.key"));
        if self.speaks == Speaks::S3 {
            command.args(["posix", "--sidecar"]).arg(self.path("meta")).arg(self.path("data"));
        }
        command
    }

    /// Starts it again.
    pub fn start(&mut self) {
        let log =
            std::fs::File::options().create(true).append(true).open(self.path("log")).unwrap();
        let mut command = self.command();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.process = Some(command.spawn().unwrap());
        let began = Instant::now();
        while std::net::TcpStream::connect(&self.address).is_err() {
            let log = || std::fs::read_to_string(self.path("log")).unwrap_or_default();
            assert!(
                began.elapsed() < Duration::from_secs(30),
                "the {:?} server does not listen: {}",
                self.speaks,
                log()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Kills it.
    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.path("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "--- the end of the {:?} server's log\n{}",
                self.speaks,
                lines[lines.len().saturating_sub(15)..].join("\n")
            );
        }
    }
}
