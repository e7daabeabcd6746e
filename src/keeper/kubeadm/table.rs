//! Decides whether the keeper or kubeadm's own pod runs the member. This precedes the start table.
//!
//! After a cold start `etcd.yaml` alone decides, so that a power loss at any moment leaves exactly
//! one of the two running the member.

/// The input of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// What `etcd.yaml` is.
    pub manifest: ManifestFact,
    /// Whether the keeper runs the member already.
    pub holding: Holding,
    /// What the order asks for.
    pub request: Request,
    /// What the data directory holds.
    pub data: Data,
}

/// What `etcd.yaml` is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::VariantArray))]
pub enum ManifestFact {
    /// The stand-in, which runs no etcd.
    StandIn,
    /// Anything else. The kubelet keeps starting it.
    Stock,
    /// It is missing, as between the two moves of `kubeadm upgrade`.
    BrieflyAbsent,
    /// It has been missing for longer, which is how an administrator stops etcd.
    Absent,
}

/// Whether the keeper has been running the member since earlier in this boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::VariantArray))]
pub enum Holding {
    /// It has not.
    No,
    /// It has.
    Yes,
    /// It has, but has failed: its etcd has been down for a while on data that kubeadm's pod could
    /// run, or the API server was not served after the takeover.
    Failed,
}

/// The order's request that has not been carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(test, derive(strum::VariantArray))]
pub enum Request {
    /// There is none.
    None,
    /// Take the member over.
    Adopt,
    /// Give it back.
    Release,
}

/// The content of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::VariantArray))]
pub enum Data {
    /// The data of the order's member.
    Own,
    /// The tombstone of a member that is being replaced. kubeadm's etcd refuses to start on it.
    Tombstone,
    /// Anything else, or nothing.
    Other,
}

/// Who runs the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Custody {
    /// The keeper does, as far as the start table allows, and the relay has the loopback port.
    Hold,
    /// The same, from now on.
    Adopt,
    /// kubeadm's pod does.
    StandAside,
    /// The same, from now on: the keeper stops its etcd, and waits for kubeadm's.
    Release,
    /// Nobody does.
    Stop,
}

/// Decides who runs the member.
#[must_use]
pub fn decide(facts: &Facts) -> Custody {
    match (facts.manifest, facts.holding) {
        (ManifestFact::Absent, _) | (ManifestFact::BrieflyAbsent, Holding::No) => Custody::Stop,
        (ManifestFact::StandIn | ManifestFact::BrieflyAbsent, _) => Custody::Hold,
        (ManifestFact::Stock, _) if facts.data == Data::Tombstone => Custody::Hold,
        (ManifestFact::Stock, Holding::Failed) => Custody::StandAside,
        (ManifestFact::Stock, Holding::Yes) => match (facts.request, facts.data) {
            // On an empty directory, kubeadm's flags would bootstrap an empty cluster.
            (Request::Release, Data::Own) => Custody::Release,
            _ => Custody::Hold,
        },
        (ManifestFact::Stock, Holding::No) => match (facts.request, facts.data) {
            (Request::Adopt, Data::Own) => Custody::Adopt,
            _ => Custody::StandAside,
        },
    }
}

#[cfg(test)]
mod tests {
    use strum::VariantArray as _;

    use super::*;

    fn all() -> Vec<(Facts, Custody)> {
        let mut all = Vec::new();
        for (&manifest, &holding) in pairs(ManifestFact::VARIANTS, Holding::VARIANTS) {
            for (&request, &data) in pairs(Request::VARIANTS, Data::VARIANTS) {
                let facts = Facts { manifest, holding, request, data };
                all.push((facts, decide(&facts)));
            }
        }
        all
    }

    fn pairs<'a, A, B>(a: &'a [A], b: &'a [B]) -> impl Iterator<Item = (&'a A, &'a B)> {
        a.iter().flat_map(move |a| b.iter().map(move |b| (a, b)))
    }

    #[test]
    fn after_a_cold_start_the_manifest_decides() {
        let cold = |facts: &Facts| facts.holding == Holding::No && facts.data == Data::Own;
        for (facts, custody) in all().into_iter().filter(|(facts, _)| cold(facts)) {
            let expected = match (facts.manifest, facts.request) {
                (ManifestFact::StandIn, _) => Custody::Hold,
                (ManifestFact::Stock, Request::Adopt) => Custody::Adopt,
                (ManifestFact::Stock, _) => Custody::StandAside,
                _ => Custody::Stop,
            };
            assert_eq!(custody, expected, "{facts:?}");
        }
    }

    #[test]
    fn the_member_is_never_left_to_a_pod_that_cannot_run_it() {
        for (facts, custody) in all() {
            if matches!(custody, Custody::StandAside | Custody::Release) {
                assert_eq!(facts.manifest, ManifestFact::Stock, "{facts:?}");
                assert_ne!(facts.data, Data::Tombstone, "{facts:?}");
            }
            if matches!(custody, Custody::Adopt | Custody::Release) {
                assert_eq!(facts.data, Data::Own, "{facts:?}");
            }
        }
    }

    #[test]
    fn an_upgrade_by_kubeadm_restarts_no_member_unless_it_is_down_anyway() {
        let of = |manifest, holding| {
            decide(&Facts { manifest, holding, request: Request::None, data: Data::Own })
        };
        assert_eq!(of(ManifestFact::BrieflyAbsent, Holding::Yes), Custody::Hold);
        assert_eq!(of(ManifestFact::Stock, Holding::Yes), Custody::Hold);
        assert_eq!(of(ManifestFact::Stock, Holding::Failed), Custody::StandAside);
        assert_eq!(of(ManifestFact::Absent, Holding::Yes), Custody::Stop);
    }
}
