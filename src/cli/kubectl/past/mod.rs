//! Reads the past through a temporary API server (see `docs/design/history.md`).
//!
//! Stored objects are protobuf of any version, JSON or ciphertext, and only an API server reads them
//! all. It runs in a pod that is created with the user's own permissions.

pub(super) mod at;
mod diff;
pub(super) mod history;
mod place;
mod pod;
pub(super) mod resources;
pub(super) mod target;

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use etcd_operator_backup::history::{Answer, Question};
use etcd_operator_client::ApiServers;
use etcd_operator_client::process::shutdown_signal;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::Api;
use kube::api::{DeleteParams, LogParams, Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};

pub(super) use self::place::Place;
use super::error::KubectlError;
use super::session::Session;
use crate::output::errln;
use crate::past::{Prepared, USER};
use crate::progress::Follower;

/// It covers a database of several gigabytes.
const START_TIMEOUT: Duration = Duration::from_secs(900);
/// How long kubectl may take to forward a port.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(20);

/// A temporary API server.
pub(super) struct Past {
    pub(super) answer: Answer,
    pub(super) client: kube::Client,
    dir: tempfile::TempDir,
    _forward: Child,
}

/// Whether Ctrl-C ends the work with the past.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interrupt {
    Ends,
    /// The terminal sends it to the user's command too, which may be a shell.
    IsTheCommands,
}

fn failed(error: impl std::fmt::Display) -> KubectlError {
    KubectlError::Past(error.to_string())
}

impl Past {
    fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("config")
    }

    /// Runs `work` with the API server, and removes that afterwards. `namespace` is the default of its
    /// kubeconfig.
    pub(super) async fn with<T>(
        session: &Session,
        place: &Place,
        question: Question,
        (namespace, interrupt): (&str, Interrupt),
        work: impl AsyncFnOnce(&Self) -> Result<T, KubectlError>,
    ) -> Result<T, KubectlError> {
        let key = rcgen::KeyPair::generate().map_err(failed)?;
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, USER);
        let certificate = params.self_signed(&key).map_err(failed)?.pem();
        let (name, manifest) = pod::manifest(place, question, &certificate)?;
        let user = json!({
            "client-certificate-data": ByteString(certificate.into()),
            "client-key-data": ByteString(key.serialize_pem().into()),
        });
        let pod = Temporary {
            session,
            api: Api::namespaced(session.client(), &place.namespace),
            name,
            place,
        };
        let start = async {
            let created = pod.api.create(&PostParams::default(), &manifest).await;
            created.map_err(|error| session.explain("pods", error))?;
            errln!("Starting a temporary API server on {} (pod {}) ...", place.node, pod.name);
            pod.connect(&user, namespace).await
        };
        let run = async {
            let past = tokio::select! {
                past = start => past?,
                () = shutdown_signal() => return Err(KubectlError::Interrupted),
            };
            tokio::select! {
                result = work(&past) => result,
                () = shutdown_signal(), if interrupt == Interrupt::Ends => Err(KubectlError::Interrupted),
            }
        };
        let result = tokio::select! {
            result = run => result,
            () = received(SignalKind::terminate()) => Err(KubectlError::Interrupted),
            () = received(SignalKind::hangup()) => Err(KubectlError::Interrupted),
        };
        match pod.api.delete(&pod.name, &DeleteParams::default()).await {
            Err(kube::Error::Api(status))
                if [403, 404].contains(&status.code) && result.is_err() => {}
            Err(error) => {
                errln!("Warning: cannot delete pod {}/{}: {error}", place.namespace, pod.name)
            }
            Ok(_) => {}
        }
        result
    }
}

async fn received(kind: SignalKind) {
    match signal(kind) {
        Ok(mut signals) => _ = signals.recv().await,
        Err(_) => std::future::pending().await,
    }
}

/// The pod of a temporary API server.
struct Temporary<'a> {
    session: &'a Session,
    api: Api<Pod>,
    name: String,
    place: &'a Place,
}

impl Temporary<'_> {
    async fn connect(
        &self,
        user: &serde_json::Value,
        namespace: &str,
    ) -> Result<Past, KubectlError> {
        let mut follower = Follower::new(START_TIMEOUT)
            .every(Duration::from_millis(250))
            .printing(|_, text| errln!("Still waiting: {text}"));
        let (mut prepared, mut connection) = (None, None);
        let dir = tempfile::tempdir().map_err(failed)?;
        let mut needs_keys = self.place.has_keys();
        while follower.next_poll().await {
            if let Some(waiting_for) = self.waits_for().await? {
                needs_keys = needs_keys && !self.pass_keys().await?;
                follower.waiting_for = waiting_for;
                continue;
            }
            let Prepared { answer, certificate } = match &prepared {
                Some(prepared) => prepared,
                None => prepared
                    .insert(serde_json::from_str::<Prepared>(&self.log(pod::PREPARE, 1).await?)?),
            };
            follower.waiting_for = "the temporary API server is starting".into();
            let (mut forward, client) = match connection.take() {
                Some(connection) => connection,
                None => {
                    let (forward, port) = self.forward().await?;
                    let ca = ByteString(certificate.clone().into());
                    let cluster = json!({"server": format!("https://127.0.0.1:{port}"), "certificate-authority-data": ca});
                    let context = json!({"cluster": USER, "user": USER, "namespace": namespace});
                    let config = json!({
                        "apiVersion": "v1",
                        "kind": "Config",
                        "current-context": USER,
                        "clusters": [{"name": USER, "cluster": cluster}],
                        "users": [{"name": USER, "user": user}],
                        "contexts": [{"name": USER, "context": context}],
                    });
                    let file = dir.path().join("config");
                    write_private(&file, &config.to_string()).map_err(failed)?;
                    (forward, ApiServers::of_kubectl(Some(&file), None).await?.client())
                }
            };
            let ready = http::Request::get("/readyz").body(Vec::new()).map_err(failed)?;
            match client.request_text(ready).await {
                Ok(_) => {
                    return Ok(Past { answer: answer.clone(), client, dir, _forward: forward });
                }
                // kubectl exits if the port is not open yet.
                Err(_) if !matches!(forward.try_wait(), Ok(None)) => {}
                Err(_) => connection = Some((forward, client)),
            }
        }
        Err(failed(format!("timed out: {}", follower.waiting_for)))
    }

    /// Returns `false` if the first container has not printed its public key yet.
    async fn pass_keys(&self) -> Result<bool, KubectlError> {
        let recipient = self.log(pod::PREPARE, 1).await.unwrap_or_default();
        let Ok(sealed) = self.place.keys.seal(&[recipient]) else { return Ok(false) };
        let patch = Patch::Merge(json!({"metadata": {"annotations": {pod::IDENTITY: sealed}}}));
        let patched = self.api.patch(&self.name, &PatchParams::default(), &patch).await;
        patched.map(|_| true).map_err(|error| self.session.explain("pods", error))
    }

    /// What is missing until all containers run. Fails if one cannot start, or has ended.
    async fn waits_for(&self) -> Result<Option<String>, KubectlError> {
        let pod = self.api.get(&self.name).await.map_err(|it| self.session.explain("pods", it))?;
        let status = pod.status.unwrap_or_default();
        let all = [status.init_container_statuses, status.container_statuses];
        let mut waiting = None;
        for ContainerStatus { name, state, .. } in all.iter().flatten().flatten() {
            let state = state.clone().unwrap_or_default();
            if let Some(end) =
                state.terminated.filter(|it| it.exit_code != 0 || name != pod::PREPARE)
            {
                let (log, reason) =
                    (self.log(name, 5).await.unwrap_or_default(), end.reason.unwrap_or_default());
                return Err(failed(match log.trim().strip_prefix("etcd-operator: ") {
                    Some(explanation) => explanation.to_owned(),
                    None => format!("container {name} has ended ({reason}): {}", log.trim()),
                }));
            }
            let why = state
                .waiting
                .map(|it| (it.reason.unwrap_or_default(), it.message.unwrap_or_default()));
            match why {
                Some((reason, message)) if reason.contains("Err") || reason.contains("BackOff") => {
                    return Err(failed(format!(
                        "container {name} cannot start ({reason}): {message}"
                    )));
                }
                Some(_) => waiting = waiting.or(Some(format!("container {name} is being created"))),
                None if name == pod::PREPARE && state.running.is_some() => {
                    waiting = Some("the history is being read".into())
                }
                None => {}
            }
        }
        match status.phase.as_deref() {
            Some("Running") => Ok(waiting),
            Some("Failed") => {
                Err(failed(format!("the pod has failed: {}", status.message.unwrap_or_default())))
            }
            _ => Ok(waiting.or(Some("the pod is pending".into()))),
        }
    }

    async fn log(&self, container: &str, lines: i64) -> Result<String, KubectlError> {
        // The kubelet counts the pieces of a long line, so a tail could start within the answer.
        let params = LogParams { container: Some(container.into()), ..LogParams::default() };
        let log = self.api.logs(&self.name, &params).await;
        let log = log.map_err(|error| self.session.explain("pods", error))?;
        let skipped = log.lines().count().saturating_sub(usize::try_from(lines).unwrap_or(1));
        Ok(Vec::from_iter(log.lines().skip(skipped)).join("\n"))
    }

    /// Starts `kubectl port-forward`, and returns it with its local port.
    async fn forward(&self) -> Result<(Child, u16), KubectlError> {
        let mut command = self.session.kubectl();
        command.args(["port-forward", "--address=127.0.0.1", "--namespace", &self.place.namespace]);
        command.args([format!("pod/{}", self.name), format!(":{}", pod::PORT)]);
        // Ctrl-C in the user's shell must not end it.
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let mut child = command.spawn().map_err(KubectlError::NoKubectl)?;
        let mut lines =
            BufReader::new(child.stdout.take().ok_or_else(|| failed("kubectl has no output"))?)
                .lines();
        let first = tokio::time::timeout(FORWARD_TIMEOUT, lines.next_line()).await;
        let first = first.map_err(|_| failed("kubectl port-forward does not respond"))?;
        // "Forwarding from 127.0.0.1:40123 -> 6443"
        let port = first.ok().flatten().and_then(|it| it.split([':', ' ']).nth(3)?.parse().ok());
        let Some(port) = port else {
            let output = child.wait_with_output().await.map_err(KubectlError::NoKubectl)?;
            return Err(failed(format!(
                "kubectl port-forward: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            )));
        };
        // kubectl reports each connection, and would block on a full pipe.
        let mut stderr = child.stderr.take();
        tokio::spawn(async move {
            let (mut stdout, mut sinks) =
                (lines.into_inner(), [tokio::io::sink(), tokio::io::sink()]);
            let [one, other] = &mut sinks;
            let errors = async { Some(tokio::io::copy(stderr.as_mut()?, other).await) };
            let _ = tokio::join!(tokio::io::copy(&mut stdout, one), errors);
        });
        Ok((child, port))
    }
}

fn write_private(file: &std::path::Path, text: &str) -> std::io::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut options = std::fs::File::options();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(file)?
        .write_all(text.as_bytes())
}
