//! The keys of etcd's CAs on a control-plane node: the agent receives them, passes them on to the
//! other control-plane nodes, and generates a new one on request.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use etcd_operator_api::cluster::NextCa;
use etcd_operator_api::member::{CaKeysSpec, CaKeysStatus, EncryptedKey, KeyRequest};
use etcd_operator_client::clock;
use etcd_operator_node::ca_keys::{CaKeys, DIR, ROOT};
use etcd_operator_node::files::PathError;
use etcd_operator_pki::{self as pki, Ca};
use etcd_operator_tls::ca_ids;

use crate::args::AgentArgs;
use crate::context::MemberContext;
use crate::host::files::{self, PUBLIC, SECRET};
use crate::problem::{Problem, ProblemReason};
use crate::provision::Report;

/// Where `deploy/agent.yaml` mounts `/etc/kubernetes/pki/etcd` for writing. The agent of an adopted
/// cluster has a read-only mount at the directory's own path.
const KUBEADM_DIR: &str = "/mnt/kubeadm-etcd-pki";

/// The mounted directories of keys.
pub(crate) fn mounts(args: &AgentArgs) -> [PathBuf; 2] {
    [ROOT, KUBEADM_DIR].map(|dir| args.local_path(Path::new(dir)))
}

/// Applies `spec.caKeys`. Returns `None` if the agent has no directory for the keys.
pub(crate) fn sync(context: &MemberContext, report: &mut Report) -> Option<CaKeysStatus> {
    let [root, kubeadm_dir] = mounts(context.args());
    if !root.is_dir() {
        return None;
    }
    let store = CaKeys::new(context.args().local_path(Path::new(DIR)));
    let mut node = report.record(NodeKeys::read(context, store, kubeadm_dir))?;
    let mut status = CaKeysStatus::default();
    if let Some(spec) = &context.member.spec.ca_keys {
        report.record(node.receive(spec));
        status.generated = spec.generate.as_ref().and_then(|id| report.record(node.generate(id)));
        let encrypted = spec.requests.iter().filter_map(|request| node.encrypt(request));
        status.outgoing = encrypted.collect();
        if let Some(bundle) = etcd_operator_node::ca::read(&context.paths()) {
            report.record(node.update_kubeadm_files(&bundle));
            report.record(node.remove_unused(spec, &bundle, status.generated.as_ref()));
        }
    }
    status.held = node.held.into_keys().collect();
    Some(status)
}

struct NodeKeys<'a> {
    context: &'a MemberContext,
    store: CaKeys,
    kubeadm_dir: PathBuf,
    /// Keys in PEM format, by the ID of their CA.
    held: BTreeMap<String, Vec<u8>>,
}

impl<'a> NodeKeys<'a> {
    /// A damaged file counts as missing, so the node gets that key again.
    fn read(
        context: &'a MemberContext,
        store: CaKeys,
        kubeadm_dir: PathBuf,
    ) -> Result<Self, Problem> {
        let mut held = store.all().map_err(file_problem)?;
        let mut checked =
            context.agent.checked_ca_keys.lock().unwrap_or_else(PoisonError::into_inner);
        held.retain(|ca, key| checked.get(ca) == Some(key) || is_key_of(ca, key));
        checked.clone_from(&held);
        if !held.is_empty() {
            store.restore_modes(held.keys()).map_err(file_problem)?;
        }
        Ok(Self { context, store, kubeadm_dir, held })
    }

    /// Stores the wanted keys that have arrived, or that kubeadm has on this node.
    fn receive(&mut self, spec: &CaKeysSpec) -> Result<(), Problem> {
        for ca in &spec.wanted {
            if self.held.contains_key(ca) {
                continue;
            }
            // A key that was encrypted for the agent's previous process is sent again.
            let sent = spec.incoming.iter().filter(|key| key.request.ca == *ca);
            let decrypted =
                sent.filter_map(|key| self.context.agent.key.open(&key.ciphertext).ok());
            let of_kubeadm = files::read(&self.kubeadm_dir.join("ca.key"))?;
            if let Some(key) = decrypted.chain(of_kubeadm).find(|key| is_key_of(ca, key)) {
                self.keep(ca, key)?;
            }
        }
        Ok(())
    }

    fn keep(&mut self, ca: &str, key: Vec<u8>) -> Result<(), Problem> {
        self.store.store(ca, &key).map_err(file_problem)?;
        tracing::info!(ca, "stored the key of a CA of etcd on this node");
        self.held.insert(ca.to_owned(), key);
        Ok(())
    }

    fn reported(&self) -> impl Iterator<Item = &'a CaKeysStatus> + use<'a> {
        self.context.reported().filter_map(|status| status.ca_keys.as_ref())
    }

    fn generate(&mut self, request: &str) -> Result<NextCa, Problem> {
        let mut earlier = self.reported().filter_map(|keys| keys.generated.as_ref());
        if let Some(next) =
            earlier.find(|next| next.request == request && self.held.contains_key(&next.id))
        {
            return Ok(next.clone());
        }
        // A common name has at most 64 characters.
        let (certificate, key) = Ca::generate(&format!("etcd-ca-{request:.56}"), clock::now())
            .map_err(|error| Problem::new(ProblemReason::KeysUnusable, error.to_string()))?;
        let id = ca_ids(certificate.as_bytes()).concat();
        self.keep(&id, key.into_bytes())?;
        Ok(NextCa { request: request.to_owned(), id, certificate })
    }

    /// Each encryption gives another text, so the one that was reported is kept.
    fn encrypt(&self, request: &KeyRequest) -> Option<EncryptedKey> {
        let key = self.held.get(&request.ca)?;
        let mut earlier = self.reported().flat_map(|keys| &keys.outgoing);
        earlier.find(|earlier| earlier.request == *request).cloned().or_else(|| {
            let recipients = std::slice::from_ref(&request.recipient);
            let ciphertext = etcd_operator_backup::seal(recipients, key).ok()?;
            Some(EncryptedKey { request: request.clone(), ciphertext })
        })
    }

    /// Keeps the CA where kubeadm and its manual expect it, on the nodes of `etcd-operator boot`.
    fn update_kubeadm_files(&self, bundle: &str) -> Result<(), Problem> {
        let is_of_boot = self.context.paths().api_server_pki().is_dir();
        let key = ca_ids(bundle.as_bytes()).first().and_then(|signer| self.held.get(signer));
        if let Some(key) = key.filter(|_| is_of_boot && self.kubeadm_dir.is_dir()) {
            files::write_if_changed(&self.kubeadm_dir.join("ca.key"), key, SECRET)?;
            files::write_if_changed(&self.kubeadm_dir.join("ca.crt"), bundle.as_bytes(), PUBLIC)?;
        }
        Ok(())
    }

    /// A spec may come from an old backup, so a key also stays while the node trusts its CA, and all
    /// keys stay while the one that is to sign is missing.
    fn remove_unused(
        &mut self,
        spec: &CaKeysSpec,
        bundle: &str,
        generated: Option<&NextCa>,
    ) -> Result<(), Problem> {
        if !spec.wanted.first().is_some_and(|signer| self.held.contains_key(signer)) {
            return Ok(());
        }
        let trusted = ca_ids(bundle.as_bytes());
        let is_unused = |ca: &String| {
            !spec.wanted.contains(ca)
                && !trusted.contains(ca)
                && generated.is_none_or(|next| next.id != *ca)
        };
        for (ca, _) in self.held.extract_if(.., |ca, _| !trusted.is_empty() && is_unused(ca)) {
            files::remove(&self.store.path(&ca))?;
            tracing::info!(ca, "deleted the key of a CA that etcd does not trust");
        }
        Ok(())
    }
}

fn is_key_of(ca: &str, key: &[u8]) -> bool {
    pki::key_id(key).is_some_and(|id| id == ca)
}

fn file_problem(error: PathError) -> Problem {
    Problem::node_files(format!("cannot keep the key of etcd's CA: {error}"))
}
