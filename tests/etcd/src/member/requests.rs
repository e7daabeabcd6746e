//! Requests to a member.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use etcd_client::{Client, GetOptions};
use serde_json::Value;

use crate::http::Server;
use crate::wait::wait_for;
use crate::{Member, etcd_bin, pki};

impl Member {
    /// Runs etcdctl until it succeeds, and returns its JSON output.
    pub fn etcdctl(&self, args: &[&str]) -> Value {
        // After a refused connection, etcdctl would pause for a second.
        self.wait_until_serving();
        let run = || self.try_etcdctl(args);
        wait_for("etcdctl", || format!("{args:?}: {:?}", run()), || run().ok())
    }

    /// Runs etcdctl once, and returns its JSON output or its errors.
    pub fn try_etcdctl(&self, args: &[&str]) -> Result<Value, String> {
        let mut command = self.command(&etcd_bin("etcdctl"));
        command.args(["-w", "json", "--command-timeout=20s"]).envs(self.etcdctl_variables());
        let output = command.args(args).output().unwrap();
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    /// The variables with which etcdctl reaches it.
    pub fn etcdctl_variables(&self) -> Vec<(&'static str, String)> {
        let file = |name| self.pki().join(name).display().to_string();
        let mut all = vec![("ETCDCTL_ENDPOINTS", self.url.clone())];
        if self.url.starts_with("https") {
            all.extend([
                ("ETCDCTL_CACERT", file("ca.crt")),
                ("ETCDCTL_CERT", file("client.crt")),
                ("ETCDCTL_KEY", file("client.key")),
            ]);
        }
        all
    }

    /// Its `endpoint status`.
    pub fn status(&self) -> Value {
        self.etcdctl(&["endpoint", "status"])[0]["Status"].take()
    }

    /// Its member ID.
    pub fn id(&self) -> u64 {
        self.status()["header"]["member_id"].as_u64().unwrap()
    }

    /// The value of its first series that begins with this text.
    pub fn metric(&self, series: &str) -> f64 {
        let certificate = self.pki().join("client.crt");
        let server = Server { url: &self.url, certificate: Some(&certificate) };
        let metrics = server.get("/metrics").unwrap().body;
        let line = metrics.lines().find(|line| line.starts_with(series)).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }

    /// Makes calls with a client that never retries. It blocks, so an async test cannot use it.
    pub fn call<T>(&self, calls: impl AsyncFnOnce(&mut Client) -> T) -> T {
        let options = self.url.starts_with("https").then(|| pki::client_options(&self.pki()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut client = runtime.block_on(Client::connect([&self.url], options)).unwrap();
        runtime.block_on(calls(&mut client))
    }

    /// Writes values of this size until the keys end or etcd refuses. Returns how many it wrote.
    pub fn put_all(&self, keys: impl IntoIterator<Item = String>, bytes: usize) -> usize {
        self.call(async |etcd| {
            let mut written = 0;
            for key in keys {
                if etcd.put(key, "hush".repeat(bytes / 4), None).await.is_err() {
                    break;
                }
                written += 1;
            }
            written
        })
    }

    /// All keys, each with the revision of its last change.
    pub fn keys(&self) -> Vec<(Vec<u8>, i64)> {
        let options = Some(GetOptions::new().with_all_keys().with_keys_only());
        let all = self.call(async |etcd| etcd.get("", options).await.unwrap());
        all.kvs().iter().map(|record| (record.key().to_vec(), record.mod_revision())).collect()
    }

    /// Keeps writing while `act` runs.
    pub fn under_load<T>(&self, act: impl FnOnce() -> T) -> T {
        let (running, ended) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let goes_on = |_: &usize| {
                    ended.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout)
                };
                let keys = (0..).take_while(goes_on).map(|number| format!("/load/{}", number % 7));
                self.put_all(keys, 1000)
            });
            let _running = running;
            act()
        })
    }
}
