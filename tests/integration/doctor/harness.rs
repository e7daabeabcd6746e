//! Plain etcd members on loopback, each on a "machine" of its own: a directory for `--root` whose
//! `proc` shows only that member.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use etcd_client::{Client, GetOptions};
use rustix::process::Signal;
use serde_json::Value;

use crate::keeper::common::pki::Ca;
use crate::keeper::common::{etcd_bin, kill, plain_flags, port, wait_for};

pub struct Cluster {
    pub members: Vec<Member>,
    pub ca: Ca,
    _dir: tempfile::TempDir,
}

pub struct Member {
    pub name: String,
    pub root: PathBuf,
    pub url: String,
    pub peer: String,
    pub program: PathBuf,
    pub flags: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The command through which its programs run.
    pub prefix: Vec<String>,
    process: Option<Child>,
}

impl Cluster {
    pub fn start(size: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::new(size, "http", flags);
        cluster.start_all();
        cluster
    }

    /// The members are not started. They are in memory, so that the machine's disk is no finding.
    pub fn new(size: usize, scheme: &str, more: &[&str]) -> Self {
        let (dir, ca) = (tempfile::tempdir_in("/dev/shm").unwrap(), Ca::new());
        let url = || format!("{scheme}://127.0.0.1:{}", port());
        let peers = Vec::from_iter((0..size).map(|index| (format!("m{index}"), url())));
        let initial = Vec::from_iter(peers.iter().map(|(name, peer)| format!("{name}={peer}")));
        let member = |(name, peer): (String, String)| {
            let (root, url) = (dir.path().join(&name), url());
            ca.write(&root.join("pki"), &["127.0.0.1".parse().unwrap()]);
            let mut flags = plain_flags(&name, &root.join("data"), &root.join("pki"), &url, &peer);
            let is_tls = |flag: &String| flag.contains("-file=") || flag.contains("cert-auth");
            flags.retain(|flag| !flag.contains("learners") && (scheme == "https" || !is_tls(flag)));
            flags.push(format!("--initial-cluster={}", initial.join(",")));
            flags.extend(more.iter().map(ToString::to_string));
            let (program, environment) = (etcd_bin("etcd"), Vec::new());
            Member {
                name,
                root,
                url,
                peer,
                program,
                flags,
                environment,
                prefix: Vec::new(),
                process: None,
            }
        };
        Self { members: peers.into_iter().map(member).collect(), ca, _dir: dir }
    }

    pub fn start_all(&mut self) {
        self.members.iter_mut().for_each(Member::start);
        self.members.iter().for_each(|member| drop(member.etcdctl(&["get", "any"])));
    }

    pub fn leader(&self) -> &Member {
        let leads = |member: &&Member| member.status()["leader"] == member.id();
        wait_for("a leader", String::new, || self.members.iter().find(leads))
    }

    pub fn follower(&self) -> &Member {
        let leader = self.leader();
        self.members.iter().find(|member| member.name != leader.name).unwrap()
    }
}

impl Member {
    fn command(&self, program: &Path) -> Command {
        let Some((first, rest)) = self.prefix.split_first() else { return Command::new(program) };
        let mut command = Command::new(first);
        command.args(rest).arg(program);
        command
    }

    /// Writes the unit that would start it.
    pub fn write_unit(&self) {
        let unit = format!("[Service]\nExecStart=/usr/bin/etcd {}\n", self.flags.join(" "));
        self.write("etc/systemd/system/etcd.service", &unit);
        self.mirror_paths();
    }

    /// Makes its paths the same with and without `--root`.
    pub fn mirror_paths(&self) {
        let inside = self.root.join(self.root.strip_prefix("/").unwrap());
        fs::create_dir_all(inside.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(&self.root, inside).unwrap();
    }

    /// Runs a command line that `doctor` has printed.
    pub fn shell(&self, line: &str) {
        let ours = Path::new(crate::operator_path()).parent().unwrap();
        let path = format!(
            "{}:{}:/usr/bin:/bin",
            ours.display(),
            self.program.parent().unwrap().display()
        );
        let output = Command::new("sh").args(["-c", line]).env("PATH", path).output().unwrap();
        assert!(output.status.success(), "{line}: {}", text(&output));
    }

    /// Adds it to the cluster of another member, with no data, as the manual says.
    pub fn join_anew(&mut self, other: &Self) {
        let _ = fs::rename(self.root.join("data"), self.root.join("data.old"));
        let added = other.etcdctl(&["member", "add", &self.name, "--peer-urls", &self.peer]);
        let entry = |it: &Value| {
            format!(
                "{}={}",
                it["name"].as_str().unwrap_or(&self.name),
                it["peerURLs"][0].as_str().unwrap()
            )
        };
        let all = Vec::from_iter(added["members"].as_array().unwrap().iter().map(entry)).join(",");
        self.flags.extend([
            format!("--initial-cluster={all}"),
            "--initial-cluster-state=existing".into(),
        ]);
        self.start();
        self.etcdctl(&["get", "any"]);
    }

    pub fn start(&mut self) {
        let log = File::create(self.root.join("log")).unwrap();
        let mut command = self.command(&self.program);
        command.args(&self.flags).envs(self.environment.clone()).stdout(Stdio::null()).stderr(log);
        let process = self.process.insert(command.spawn().unwrap());
        let pid = process.id();
        self.show_process(pid);
    }

    /// Makes a process one of this member's machine.
    pub fn show_process(&self, pid: u32) {
        let name = format!("proc/{pid}");
        fs::create_dir_all(self.root.join("proc")).unwrap();
        std::os::unix::fs::symlink(format!("/{name}"), self.root.join(name)).unwrap();
    }

    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = (process.kill(), process.wait());
            let _ = fs::remove_file(self.root.join(format!("proc/{}", process.id())));
        }
    }

    /// Starts an etcd that is expected to exit, and returns its log.
    pub fn fail_to_start(&mut self) -> String {
        self.start();
        wait_for("etcd's exit", String::new, || self.process.as_mut()?.try_wait().unwrap());
        self.stop();
        fs::read_to_string(self.root.join("log")).unwrap()
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.try_wait().unwrap().is_none())
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    pub fn write(&self, path: &str, content: &str) -> PathBuf {
        let file = self.root.join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, content).unwrap();
        file
    }

    /// Runs etcdctl until it succeeds.
    pub fn etcdctl(&self, args: &[&str]) -> Value {
        let run = || {
            let mut command = self.command(&etcd_bin("etcdctl"));
            command.args(["-w", "json", "--command-timeout=20s"]).envs(self.etcdctl_variables());
            command.args(args).output().unwrap()
        };
        let output =
            wait_for("etcdctl", || text(&run()), || Some(run()).filter(|it| it.status.success()));
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    pub fn etcdctl_variables(&self) -> Vec<(&'static str, String)> {
        let file = |name| self.root.join("pki").join(name).display().to_string();
        let mut all = vec![("ETCDCTL_ENDPOINTS", self.url.clone())];
        if self.url.starts_with("https") {
            let files = [
                ("ETCDCTL_CACERT", "ca.crt"),
                ("ETCDCTL_CERT", "client.crt"),
                ("ETCDCTL_KEY", "client.key"),
            ];
            all.extend(files.map(|(variable, name)| (variable, file(name))));
        }
        all
    }

    pub fn status(&self) -> Value {
        self.etcdctl(&["endpoint", "status"])[0]["Status"].take()
    }

    pub fn id(&self) -> u64 {
        self.status()["header"]["member_id"].as_u64().unwrap()
    }

    /// Runs `doctor` on this member's machine.
    pub fn doctor(&self, args: &[&str]) -> Report {
        doctor(&self.root, args, &[])
    }

    pub fn call<T>(&self, calls: impl AsyncFnOnce(&mut Client) -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime
            .block_on(async { calls(&mut Client::connect([&self.url], None).await.unwrap()).await })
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
        all.kvs().iter().map(|kv| (kv.key().to_vec(), kv.mod_revision())).collect()
    }

    /// Keeps writing while `act` runs.
    pub fn under_load<T>(&self, act: impl FnOnce() -> T) -> T {
        let (running, ended) = std::sync::mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let goes_on = |_: &usize| {
                    ended.recv_timeout(Duration::from_millis(5))
                        == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
                };
                self.put_all((0..).take_while(goes_on).map(|n| format!("/load/{}", n % 7)), 1000)
            });
            let _running = running;
            act()
        })
    }

    /// Delays each of its syncs until the result is dropped.
    pub fn slow_disk(&self, delay: Duration) -> Strace {
        self.delay_syncs(delay, "", &[])
    }

    /// Delays every tenth sync of each thread until the result is dropped.
    pub fn stalling_disk(&self, delay: Duration) -> Strace {
        self.delay_syncs(delay, ":when=1+10", &[])
    }

    /// Stalls its Raft log until the result is dropped. Its database still serves.
    pub fn stall_log(&self) -> Strace {
        let log = self.root.join("data/member/wal/0000000000000000-0000000000000000.wal");
        self.delay_syncs(Duration::from_secs(30), "", &["-P", log.to_str().unwrap()])
    }

    fn delay_syncs(&self, delay: Duration, when: &str, only: &[&str]) -> Strace {
        let inject = format!("inject=fsync,fdatasync:delay_enter={}{when}", delay.as_micros());
        let mut strace = Command::new("strace");
        strace.args(["-f", "-q", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", &inject]);
        let strace =
            Strace(strace.args(only).args(["-p", &self.pid().to_string()]).spawn().unwrap());
        let status = || fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        wait_for("strace", status, || (!status().contains("TracerPid:\t0")).then_some(()));
        strace
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A network namespace with only a loopback, as a container has.
pub struct Network {
    /// The command that runs a program in it.
    pub prefix: Vec<String>,
    holder: Child,
}

impl Network {
    pub fn new() -> Self {
        let script = "ip link set lo up && echo && exec cat";
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn().unwrap();
        std::io::Read::read_exact(holder.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        Self {
            prefix: vec!["nsenter".into(), format!("--net=/proc/{}/ns/net", holder.id())],
            holder,
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = (self.holder.kill(), self.holder.wait());
    }
}

pub struct Strace(Child);

impl Drop for Strace {
    fn drop(&mut self) {
        kill(self.0.id(), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// The result of `doctor -o json`.
pub struct Report {
    pub code: i32,
    pub json: Value,
    pub text: String,
}

pub fn operator() -> Command {
    let mut command = Command::new(crate::operator_path());
    command.env_clear().stdin(Stdio::null());
    command
}

pub fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stderr[..], &output.stdout].concat()).into()
}

pub fn doctor(root: &Path, args: &[&str], variables: &[(&str, String)]) -> Report {
    let mut command = operator();
    command.args(["doctor", "-o", "json", "--root"]).arg(root).args(args).envs(variables.to_vec());
    let output = command.output().unwrap();
    let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Report { code: output.status.code().unwrap(), json, text: text(&output) }
}

impl Report {
    /// Asserts the exit code, and all findings other than advice.
    #[track_caller]
    pub fn has(&self, problems: &[&str]) -> &Self {
        let all = self.json["findings"].as_array().unwrap_or_else(|| panic!("{}", self.text));
        let found = all.iter().filter(|it| it["severity"] != "Advice");
        let found = Vec::from_iter(found.map(|it| it["problem"].as_str().unwrap()));
        assert_eq!(found, problems, "{}", self.text);
        assert_eq!(self.code, if problems.is_empty() { 0 } else { 3 }, "{}", self.text);
        self
    }

    /// How a check has ended.
    #[track_caller]
    pub fn outcome(&self, check: &str) -> &str {
        let all = self.json["checks"].as_array().unwrap_or_else(|| panic!("{}", self.text));
        all.iter().find(|it| it["check"] == check).unwrap()["outcome"].as_str().unwrap()
    }

    /// Asserts that there is no verdict, because this was not checked.
    #[track_caller]
    pub fn is_unknown(&self, check: &str) -> &Self {
        let found = (self.outcome(check), &self.json["verdict"], &self.json["healthy"], self.code);
        assert_eq!(found, ("NotChecked", &"Unknown".into(), &false.into(), 3), "{}", self.text);
        self
    }

    #[track_caller]
    pub fn says(&self, phrases: &[&str]) -> &Self {
        phrases.iter().for_each(|it| assert!(self.text.contains(it), "{it}: {}", self.text));
        self
    }

    #[track_caller]
    pub fn fails_with(&self, phrase: &str) {
        assert_eq!(self.code, 1, "{}", self.text);
        self.says(&[phrase]);
    }
}
