//! Names what confined an old pod of the control plane, and would not confine the new one.
//!
//! The fields' numbers are those of `k8s.io/api/core/v1/generated.proto`.

use std::collections::BTreeSet;

use crate::rebuild::stored::{self, Field, Stored};

/// The fields that a pod's `securityContext` and a container's both have, under other numbers.
struct Shared {
    context: &'static [Field],
    /// Each confines unless it is 0 or false.
    numbers: [Field; 3],
    profiles: [Field; 2],
    se_linux: Field,
}

const OF_POD: Shared = Shared {
    context: stored::POD_SECURITY,
    numbers: [Field(2, "runAsUser"), Field(6, "runAsGroup"), Field(3, "runAsNonRoot")],
    profiles: [Field(10, "seccompProfile"), Field(11, "appArmorProfile")],
    se_linux: Field(1, "seLinuxOptions"),
};
const OF_CONTAINER: Shared = Shared {
    context: stored::CONTAINER_SECURITY,
    numbers: [Field(4, "runAsUser"), Field(8, "runAsGroup"), Field(5, "runAsNonRoot")],
    profiles: [Field(11, "seccompProfile"), Field(12, "appArmorProfile")],
    se_linux: Field(3, "seLinuxOptions"),
};
const PROFILE_TYPE: Field = Field(1, "type");
const DROPPED: &[Field] = &[Field(1, "capabilities"), Field(2, "drop")];
const READ_ONLY_ROOT: Field = Field(6, "readOnlyRootFilesystem");
const ESCALATION: Field = Field(7, "allowPrivilegeEscalation");

/// The restrictions that the old pod had, and the one that kubeadm renders lacks.
pub(super) fn lost(old: &Stored, rendered: &Stored) -> Vec<String> {
    let mut lost = Vec::from_iter(restrictions(old).difference(&restrictions(rendered)).cloned());
    // A mount that kubeadm does not render is carried over as it was.
    let mounts = |pod: &Stored, read_only: u64| {
        let all = pod.all(stored::POD_MOUNTS).into_iter();
        let all = all.filter(|mount| mount.number(stored::READ_ONLY).unwrap_or(0) == read_only);
        BTreeSet::from_iter(all.map(|mount| mount.text(stored::MOUNT_PATH)))
    };
    let opened = &mounts(old, 1) & &mounts(rendered, 0);
    lost.extend(opened.iter().map(|path| format!("the read-only mount {path}")));
    lost
}

/// The IDs are left out, because kubeadm chooses them on each node for a rootless control plane.
fn restrictions(pod: &Stored) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for Shared { context, numbers, profiles, se_linux } in [OF_POD, OF_CONTAINER] {
        for context in pod.all(context) {
            let set = numbers.iter().filter(|field| context.number(**field).unwrap_or(0) > 0);
            all.extend(set.map(|field| field.1.to_owned()));
            for profile in profiles {
                let types = context.texts(&[profile, PROFILE_TYPE]).into_iter();
                let confining = types.filter(|kind| kind != "Unconfined");
                all.extend(confining.map(|kind| format!("{} {kind}", profile.1)));
            }
            all.extend(context.all(&[se_linux]).first().map(|_| se_linux.1.to_owned()));
        }
    }
    for context in pod.all(stored::CONTAINER_SECURITY) {
        all.extend(context.texts(DROPPED).iter().map(|name| format!("capabilities.drop {name}")));
        if context.number(READ_ONLY_ROOT) == Some(1) {
            all.insert(READ_ONLY_ROOT.1.to_owned());
        }
        if context.number(ESCALATION) == Some(0) {
            all.insert(format!("{}: false", ESCALATION.1));
        }
    }
    let classes = pod.texts(stored::POD_RUNTIME_CLASS);
    all.extend(classes.iter().map(|name| format!("runtimeClassName {name}")));
    all
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(of_pod: Value, of_container: Value, read_only: bool) -> Stored {
        let mounts = json!([{"mountPath": "/pki", "readOnly": read_only}]);
        let container = json!({"securityContext": of_container, "volumeMounts": mounts});
        Stored::Json(json!({"spec": {"securityContext": of_pod, "containers": [container]}}))
    }

    #[test]
    fn only_what_confines_the_old_pod_and_not_the_new_one_is_lost() {
        let seccomp = json!({"seccompProfile": {"type": "RuntimeDefault"}});
        let stock = pod(seccomp.clone(), json!({}), false);
        let looser = json!({"runAsUser": 0, "privileged": true, "allowPrivilegeEscalation": true});
        let unconfined = json!({"seccompProfile": {"type": "Unconfined"}});
        assert_eq!(lost(&pod(unconfined, looser, false), &stock), [""; 0]);
        assert_eq!(lost(&pod(json!({}), seccomp.clone(), false), &stock), [""; 0]);

        let hardened = pod(seccomp, json!({"runAsUser": 7, "readOnlyRootFilesystem": true}), true);
        let expected = ["readOnlyRootFilesystem", "runAsUser", "the read-only mount /pki"];
        assert_eq!(lost(&hardened, &stock), expected);
        assert_eq!(lost(&hardened, &hardened), [""; 0]);
    }
}
