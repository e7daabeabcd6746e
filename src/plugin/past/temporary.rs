//! Starts the pod of a temporary API server, and connects to it.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_operator_backup::history::Question;
use etcd_operator_backup::history::pod::{Prepared, USER};
use etcd_operator_client::ApiServers;
use etcd_operator_command::api_error::is_of_webhook;
use etcd_operator_command::output::errln;
use etcd_operator_command::progress::Follower;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod};
use kube::Api;
use kube::api::{DeleteParams, ListParams, LogParams, Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use super::resources::describe;
use super::{Past, Place, failed, pod};
use crate::error::KubectlError;
use crate::session::Session;

/// It covers a database of several gigabytes.
const START_TIMEOUT: Duration = Duration::from_secs(900);
/// How long kubectl may take to forward a port.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(20);

/// An informer never syncs if one Secret is under a key that was retired.
const READY: &str = "/readyz?exclude=informer-sync";
const READING: &str = "the history is being read";
/// How long a pod may be pending before its Events are read.
const PATIENCE: Duration = Duration::from_secs(3);

/// The pod of a temporary API server.
pub(super) struct Temporary<'a> {
    session: &'a Session,
    api: Api<Pod>,
    pub(super) name: String,
    place: &'a Place,
    manifest: Pod,
    port: u16,
    may_exist: AtomicBool,
}

fn follower() -> Follower {
    Follower::new(START_TIMEOUT)
        .every(Duration::from_millis(250))
        .printing(|_, text| errln!("Still waiting: {text}"))
}

impl<'a> Temporary<'a> {
    pub(super) fn new(
        session: &'a Session,
        place: &'a Place,
        question: Question,
        client_certificate: &str,
        host_port: Option<u16>,
    ) -> Result<Self, KubectlError> {
        let (name, manifest) = pod::manifest(place, question, client_certificate, host_port)?;
        let (api, port) =
            (Api::namespaced(session.client(), &place.namespace), host_port.unwrap_or(pod::PORT));
        Ok(Self { session, api, name, place, manifest, port, may_exist: AtomicBool::new(false) })
    }

    pub(super) async fn delete(&self) {
        if !self.may_exist.load(Ordering::Relaxed) {
            return;
        }
        match self.api.delete(&self.name, &DeleteParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => {
                errln!("Warning: cannot delete pod {}/{}: {error}", self.place.namespace, self.name)
            }
            Ok(_) => {}
        }
    }

    async fn create(&self) -> Result<(), KubectlError> {
        self.may_exist.store(true, Ordering::Relaxed);
        let created = self.api.create(&PostParams::default(), &self.manifest).await;
        let is_refused = matches!(&created, Err(kube::Error::Api(it)) if it.code < 500);
        self.may_exist.store(!is_refused, Ordering::Relaxed);
        match created {
            Err(error) if is_of_webhook(&error) => {
                Err(failed(format!("no pod can be created: {}", describe(&error))))
            }
            other => other.map(drop).map_err(|error| self.session.explain("pods", error)),
        }
    }

    /// Creates it, and waits until it has read the history.
    pub(super) async fn prepare(&self) -> Result<Prepared, KubectlError> {
        self.create().await?;
        let (mut follower, mut needs_keys) = (follower(), self.place.has_secrets());
        while follower.next_poll().await {
            let Some(waiting_for) = self.waits_for().await? else {
                return Ok(serde_json::from_str(&self.log(pod::PREPARE, 1).await?)?);
            };
            needs_keys = needs_keys && !self.pass_keys().await?;
            if waiting_for != READING && follower.elapsed() > PATIENCE {
                self.check_events().await?;
            }
            follower.waiting_for = waiting_for;
        }
        Err(failed(format!("timed out: {}", follower.waiting_for)))
    }

    /// The pod's status does not say why it has no network, or no volume.
    async fn check_events(&self) -> Result<(), KubectlError> {
        let api = Api::<Event>::namespaced(self.session.client(), &self.place.namespace);
        let own = ListParams::default().fields(&format!("involvedObject.name={}", self.name));
        for Event { reason, message, .. } in api.list(&own).await.into_iter().flatten() {
            let message = message.unwrap_or_default();
            match reason.as_deref() {
                Some("FailedCreatePodSandBox" | "NetworkNotReady") => {
                    return Err(KubectlError::NoPodNetwork(message));
                }
                Some("FailedMount") if message.contains("hostPath") => return Err(failed(message)),
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) async fn connect(
        &self,
        user: &serde_json::Value,
        namespace: &str,
    ) -> Result<Past, KubectlError> {
        let Prepared { answer, certificate } = self.prepare().await?;
        let (mut follower, mut connection) = (follower(), None);
        let dir = tempfile::tempdir().map_err(failed)?;
        while follower.next_poll().await {
            self.waits_for().await?;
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
            let ready = http::Request::get(READY).body(Vec::new()).map_err(failed)?;
            match client.request_text(ready).await {
                Ok(_) => {
                    return Ok(Past { answer, client, dir, _forward: forward });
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
        let recipient = match self.log(pod::PREPARE, 1).await {
            Err(refusal @ (KubectlError::Forbidden(_) | KubectlError::NoBinding { .. })) => {
                return Err(refusal);
            }
            // A container that has not started has no log.
            log => log.unwrap_or_default(),
        };
        let Some(sealed) = self.place.seal(recipient) else { return Ok(false) };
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
                    waiting = Some(READING.into())
                }
                None => {}
            }
        }
        match status.phase.as_deref() {
            Some("Running" | "Succeeded") => Ok(waiting),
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
        command.args([format!("pod/{}", self.name), format!(":{}", self.port)]);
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
