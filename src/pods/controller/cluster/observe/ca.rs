//! Loads a cluster's CA from its Secret. If that has no key, the key is on the controller's node.

use std::sync::Arc;

use etcd_operator_api::cluster::DEFAULT_CA_SECRET;
use etcd_operator_api::{EtcdCluster, EtcdMember};
use etcd_operator_etcd::client::Tls;
use etcd_operator_node::ca_keys::CaKeys;
use etcd_operator_pki::{self as pki, Ca};
use etcd_operator_plan::lifecycle::ca_rotation::Access;
use etcd_operator_plan::mode::{CaSource, Mode};
use etcd_operator_types::Timestamp;
use k8s_openapi::api::core::v1::{Node, Secret};
use kube::ResourceExt as _;

use super::{ca_rotation, client_certificate, ownership};
use crate::cluster::desired::ca_name;
use crate::cluster::view::CaRotation;
use crate::context::Context;
use crate::error::{CaError, Result, api_error};
use crate::mode;
use crate::objects::{self, MemberExt as _};
use crate::state::{Connections, Credentials};

/// An unusable CA is a state of the cluster, not a failure of the reconcile.
type CaState = Result<Arc<Ca>, Arc<CaError>>;

/// The cluster whose CA is loaded.
pub(super) struct Subject<'a> {
    pub(super) cluster: &'a EtcdCluster,
    pub(super) mode: &'a Mode,
    pub(super) members: &'a [EtcdMember],
    pub(super) nodes: &'a [Node],
    pub(super) keys: &'a CaKeys,
    pub(super) now: Timestamp,
}

impl Subject<'_> {
    pub(super) async fn read(
        &self,
        context: &Context,
        connections: &mut Connections,
    ) -> Result<(CaState, Option<CaRotation>)> {
        let name = self.secret_name();
        let loaded = match (&self.mode.refusal, self.mode.ca) {
            (Some(why), _) => Err(CaError::UnclearKind(why.clone())),
            (None, CaSource::Nodes) => {
                Err(client_certificate::read(context, self.members, connections, self.now).await?)
            }
            (None, CaSource::Dedicated) if name == DEFAULT_CA_SECRET => {
                Err(CaError::OfDatastore(name))
            }
            (None, CaSource::BootEtcd | CaSource::Dedicated) => {
                match context.api::<Secret>().get_opt(&name).await {
                    Ok(Some(secret)) => self.load(secret, connections),
                    Ok(None) => Err(self.missing(&context.args.namespace)),
                    Err(kube::Error::Api(status)) if status.code == 403 => {
                        Err(self.forbidden(status.message))
                    }
                    Err(kube::Error::BuildRequest(_)) => Err(CaError::InvalidName(name)),
                    Err(error) => return Err(api_error("reading the CA's Secret")(error)),
                }
            }
        };
        let secret = loaded.as_ref().ok().and_then(|(ca, rotation)| match rotation {
            Some(rotation) if self.is_unused(&rotation.secret) => Some(rotation.secret.clone()),
            Some(_) | None => self.is_new().then(|| ca.clone()),
        });
        let loaded = match secret {
            Some(ca) => {
                let all = objects::list_readable(&context.members(), "listing EtcdMembers").await?;
                self.check_unshared(&ca, &all).and(loaded)
            }
            None => loaded,
        };
        Ok(match loaded {
            Ok((ca, rotation)) => (Ok(ca), rotation),
            Err(error) => (Err(Arc::new(error)), None),
        })
    }

    pub(super) fn node(&self, member: &EtcdMember) -> Option<&Node> {
        self.nodes.iter().find(|node| node.metadata.name.as_ref() == Some(&member.spec.node_name))
    }

    fn secret_name(&self) -> String {
        if self.mode.ca == CaSource::Dedicated && !ownership::is_ca_named(self.cluster) {
            return ca_name(&self.cluster.name_any());
        }
        self.cluster.spec.ca_secret().to_owned()
    }

    fn is_new(&self) -> bool {
        self.mode.ca == CaSource::Dedicated && !mode::has_started(self.cluster, self.members)
    }

    fn missing(&self, namespace: &str) -> CaError {
        let whose =
            if self.mode.ca == CaSource::Dedicated { "the members'" } else { "boot etcd's" };
        CaError::Missing { secret: self.secret_name(), namespace: namespace.to_owned(), whose }
    }

    fn forbidden(&self, detail: String) -> CaError {
        let remedy = if self.mode.ca == CaSource::Dedicated {
            "kubectl apply -f deploy/standalone.yaml".to_owned()
        } else {
            format!(
                "add it to the resourceNames in deploy/rbac-controller.yaml, or name it \
                 {DEFAULT_CA_SECRET}"
            )
        };
        CaError::Forbidden { secret: self.secret_name(), remedy, detail }
    }

    /// Returns the CA with which the controller reaches etcd.
    fn load(
        &self,
        secret: Secret,
        connections: &mut Connections,
    ) -> Result<(Arc<Ca>, Option<CaRotation>), CaError> {
        let (name, cluster) = (self.secret_name(), self.cluster.name_any());
        if self.is_new() && name == ca_name(&cluster) && !objects::belongs_to(&secret, &cluster) {
            return Err(CaError::Foreign(name));
        }
        let version = secret.resource_version().unwrap_or_default();
        let known = connections.credentials();
        let previous = known.and_then(|known| known.ca.clone());
        let is_unchanged = known.is_some_and(|known| known.version == version);
        let data = secret.data.unwrap_or_default();
        let field = |name: &str| data.get(name).map(|value| value.0.as_slice()).unwrap_or_default();
        let key = Some(field("tls.key")).filter(|key| !key.trim_ascii().is_empty());
        let ca = match previous.clone().filter(|_| is_unchanged) {
            Some(ca) => ca,
            None => Arc::new(self.parse(field("tls.crt"), key)?),
        };
        let rotation = self.may_rotate().then(|| CaRotation {
            is_key_in_secret: key.is_some(),
            ..ca_rotation::observe(self, ca.clone())
        });
        let previous_id = previous.as_deref().map(Ca::id);
        let access = rotation.as_ref().map(|rotation| rotation.facts.access(previous_id));
        if let (Some(Access::Previous), Some(previous)) = (&access, previous) {
            return Ok((previous, rotation));
        }
        // A leader may lead for longer than its client certificate is valid.
        let is_due =
            |known: &Credentials| pki::is_due(&String::from_utf8_lossy(&known.tls.cert), self.now);
        let trusted = rotation.as_ref().and_then(|rotation| rotation.client_bundle(self.members));
        let trusted = trusted.unwrap_or_else(|| ca.pem().to_owned()).into_bytes();
        if !is_unchanged || known.is_none_or(|known| is_due(known) || known.tls.ca != trusted) {
            let tls = Tls { ca: trusted, ..ca.own_client(pki::CONTROLLER, self.now)? };
            connections.set_credentials(Credentials { version, ca: Some(ca.clone()), tls });
        }
        // The credentials are set even for a refused CA. After the loss of all machines, they find the
        // new boot etcd, while the EtcdMembers are still those of the backup.
        self.check_unchanged(&ca)?;
        match access {
            Some(Access::RefusedBy(node)) => Err(self.replaced(node.as_str())),
            Some(Access::Signer | Access::Previous) | None => Ok((ca, rotation)),
        }
    }

    /// Without a key in the Secret, the first certificate signs. A standalone cluster never gets the
    /// datastore's keys.
    fn parse(&self, certificates: &[u8], key: Option<&[u8]>) -> Result<Ca, CaError> {
        let secret = self.secret_name();
        let trusted = etcd_operator_tls::ca_ids(certificates);
        let signer = trusted.first().filter(|_| self.mode.ca == CaSource::BootEtcd).cloned();
        let key = match (key, signer) {
            (None, Some(signer)) => match self.keys.read(&signer)? {
                Some(key) => key,
                None => return Err(CaError::KeyNotOnNode { secret, signer, trusted }),
            },
            (key, _) => key.unwrap_or_default().to_vec(),
        };
        Ok(Ca::for_members(&format!("Secret {secret}"), certificates, &key)?)
    }

    /// Whether the Secret has a CA that no member of this cluster has been given yet.
    fn is_unused(&self, ca: &Ca) -> bool {
        !self.members.iter().filter_map(issuer).any(|issuer| pki::same_key(issuer, ca.pem()))
    }

    fn has_run(&self) -> bool {
        let mut orders = self.members.iter().filter_map(|member| member.seated_order());
        self.cluster.status.as_ref().is_some_and(|status| status.cluster_id.is_some())
            || orders.any(|order| order.cluster_id.is_some())
    }

    /// Boot etcd would never load a new CA.
    fn may_rotate(&self) -> bool {
        let pivot = self.cluster.status.as_ref().and_then(|status| status.pivot.as_ref());
        let is_pivoting = mode::pivot(self.cluster).is_some()
            && pivot.is_none_or(|pivot| pivot.boot_removed.is_none());
        self.has_run() && !is_pivoting
    }

    /// Refuses the changes that no rotation covers: any other CA during a pivot, and the same key
    /// under another subject.
    fn check_unchanged(&self, ca: &Ca) -> Result<(), CaError> {
        let is_other = |issuer: &str| {
            !pki::is_same(issuer, ca.pem())
                && (!self.may_rotate() || pki::same_key(issuer, ca.pem()))
        };
        let trusts_other = |member: &&EtcdMember| {
            let is_started = member.seated_order().is_some_and(|order| order.member_id.is_some());
            is_started && issuer(member).is_some_and(is_other)
        };
        match self.members.iter().find(trusts_other).filter(|_| self.has_run()) {
            None => Ok(()),
            Some(member) => Err(self.replaced(&member.spec.node_name)),
        }
    }

    fn replaced(&self, node: &str) -> CaError {
        CaError::Replaced { secret: self.secret_name(), node: node.to_owned() }
    }

    /// Any certificate of a CA grants full access to a cluster that trusts it, so no two clusters
    /// share one.
    fn check_unshared(&self, ca: &Ca, all: &[EtcdMember]) -> Result<(), CaError> {
        let shares_it = |member: &&EtcdMember| {
            let has_it = issuer(member).is_some_and(|issuer| pki::same_key(issuer, ca.pem()));
            has_it && member.spec.cluster_name != self.cluster.name_any()
        };
        match all.iter().find(shares_it) {
            None => Ok(()),
            Some(member) => Err(CaError::Shared {
                secret: self.secret_name(),
                other: member.spec.cluster_name.clone(),
            }),
        }
    }
}

/// The CAs in a member's spec, its signer first.
fn issuer(member: &EtcdMember) -> Option<&str> {
    Some(&member.spec.certificates.as_ref()?.ca)
}

#[cfg(test)]
mod tests {
    use etcd_operator_client::clock;
    use k8s_openapi::ByteString;
    use rcgen::KeyPair;
    use serde_json::json;

    use super::*;
    use crate::cluster::testing::{self, ca_with, cluster, seated};

    #[test]
    fn another_ca_in_the_secret_during_a_pivot_signs_nothing() {
        let (key, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut member = seated("etcd:v3.6.16", json!({}));
        member.spec.certificates =
            serde_json::from_value(json!({"ca": ca_with(&key).pem(), "client": ""})).unwrap();
        member.spec.seat.as_mut().unwrap().order.cluster_id = None;
        let check = |id: Option<&str>, member: &EtcdMember, key: &KeyPair| {
            let mut cluster = cluster(
                json!({"selfHosted": {"bootMemberClientEndpoint": "https://10.0.0.9:12379"}}),
            );
            cluster.status.get_or_insert_default().cluster_id = id.map(str::to_owned);
            let members = std::slice::from_ref(member);
            let mode = &Mode::PIVOTED;
            let now = Timestamp::EPOCH;
            let keys = &CaKeys::new("/nonexistent");
            let subject = Subject { cluster: &cluster, mode, members, nodes: &[], keys, now };
            subject.check_unchanged(&ca_with(key)).map_err(|error| error.to_string())
        };
        assert_eq!(check(Some("7"), &member, &key), Ok(()), "its certificate may be renewed");
        assert!(
            check(Some("7"), &member, &other).unwrap_err().contains("etcd-ca holds a different CA")
        );
        assert_eq!(check(None, &member, &other), Ok(()), "it may be corrected before the pivot");
        member.spec.seat = None;
        assert_eq!(check(Some("7"), &member, &other), Ok(()), "no member runs with the old one");
    }

    #[test]
    fn only_the_datastore_signs_with_a_key_of_the_node_and_only_with_that_of_the_first_ca() {
        let (dir, now, cluster) =
            (etcd_operator_test_etcd::temp_dir(), clock::now(), cluster(json!({})));
        let keys = &CaKeys::new(dir.path().join("ca"));
        let [(old, old_key), (new, new_key)] = [(); 2].map(|()| Ca::generate("ca", now).unwrap());
        let store = |key: &str| keys.store(&pki::key_id(key.as_bytes()).unwrap(), key.as_bytes());
        let parse = |mode: &Mode| {
            let subject = Subject { cluster: &cluster, mode, members: &[], nodes: &[], keys, now };
            subject.parse(format!("{new}{old}").as_bytes(), None)
        };
        store(&old_key).unwrap();
        assert!(matches!(parse(&Mode::PIVOTED), Err(CaError::KeyNotOnNode { .. })));
        store(&new_key).unwrap();
        assert_eq!(
            Some(parse(&Mode::PIVOTED).unwrap().id().into()),
            pki::key_id(new_key.as_bytes())
        );
        let standalone = Mode { ca: CaSource::Dedicated, ..Mode::PIVOTED };
        assert!(matches!(parse(&standalone), Err(CaError::Invalid(_))));
    }

    #[test]
    fn a_secret_that_was_replaced_whole_is_refused_but_can_find_a_new_boot_etcd() {
        let mut member = seated("etcd:v3.6.16", json!({}));
        let issued = json!({"ca": testing::ca().pem(), "client": ""});
        member.spec.certificates = serde_json::from_value(issued).unwrap();
        let cluster = cluster(json!({}));
        let now = clock::now();
        let (certificate, key) = Ca::generate("etcd-ca", now).unwrap();
        let entries = [("tls.crt", certificate.clone()), ("tls.key", key)];
        let data = entries.map(|(name, pem)| (name.to_owned(), ByteString(pem.into_bytes())));
        let secret = Secret { data: Some(data.into()), ..Secret::default() };
        let mut connections = testing::state().connections;
        let mode = &Mode::PIVOTED;
        let members = &[member];
        let keys = &CaKeys::new("/nonexistent");
        let subject = Subject { cluster: &cluster, mode, members, nodes: &[], keys, now };
        assert!(matches!(subject.load(secret, &mut connections), Err(CaError::Replaced { .. })));
        assert_eq!(connections.credentials().unwrap().ca.as_ref().unwrap().pem(), certificate);
    }
}
