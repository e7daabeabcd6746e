//! Judges the data that `rebuild` chooses. For a pivoted cluster it writes that for boot etcd, and
//! needs no kubeadm.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::Oracle;
use super::request::MAY_LOSE_WRITES;
use crate::bbolt::Database;
use crate::journal::Violation;
use crate::sandbox::text;
use crate::world::backup::Backup;
use crate::world::workload::ETCD_CLUSTER;

impl Oracle<'_> {
    pub(super) fn examine_rebuilds(&self) {
        let keys = self.copy_of_keys();
        for backup in self.world.backups() {
            self.rebuild(backup, text(&keys));
        }
    }

    fn rebuild(&self, backup: &Backup, keys: &str) {
        let contents = backup.contents(self.truth);
        let best = contents.best(self.truth);
        let machine = self.world.sandbox.new_path("machine");
        fs::create_dir(&machine).unwrap();
        let mut args = vec![&*backup.address, "--root", text(&machine), "--keys-from", keys];
        args.extend(["--accept-key-mismatch", "--boot-peer-url=https://192.0.2.1:12380"]);
        args.extend(["--yes", "--output=json"]);
        let mut answer = self.world.ask("rebuild", &args);
        if !answer.is_success() {
            let latest = best.filter(|_| best == contents.latest);
            self.forbid_refusal(latest, Violation::NeedlessRefusal);
            if !answer.stderr.contains(MAY_LOSE_WRITES) {
                return;
            }
            args.push(MAY_LOSE_WRITES);
            answer = self.world.ask("rebuild", &args);
            self.journal.require(answer.is_success(), Violation::NoWorkingStep, "it has consent");
        }
        let Some(revision) = answer.json()["revision"].as_i64() else { return };
        let mut written =
            Database::read(&machine.join("var/lib/etcd-boot/member/snap/db")).keyspace();
        // `rebuild` may write the EtcdCluster again for its lineage, which adds a version.
        if let Some(object) = written.keys.get_mut(ETCD_CLUSTER[0].as_bytes()) {
            object.modified = object.created;
            object.version = 1;
        }
        let mut states = self.truth.with_keys_of(&written);
        states.retain(|state| self.truth.revision(*state) == revision);
        match states.last() {
            // The newest data is lost, and the user has accepted the last state that is left.
            Some(state)
                if args.contains(&MAY_LOSE_WRITES) && contents.restorable.last() == Some(state) => {
            }
            Some(state) => self.require_between(*state, best, contents.latest.unwrap_or(*state)),
            None => self.journal.violation(Violation::NeverExisted, "boot etcd has other keys"),
        }
    }

    /// The least that `--keys-from` takes: an API server's manifest, and a private key that it names.
    fn copy_of_keys(&self) -> PathBuf {
        let copy = self.world.sandbox.new_path("keys");
        let manifests = copy.join("etc/kubernetes/manifests");
        fs::create_dir_all(&manifests).unwrap();
        let key = self.world.spare.paths.pki().join("client.key");
        fs::copy(key, copy.join("etc/kubernetes/signing.key")).unwrap();
        let flag = "--service-account-signing-key-file=/etc/kubernetes/signing.key";
        let name = "kube-apiserver";
        let mounts = [json!({"name": "keys", "mountPath": "/etc/kubernetes"})];
        let volumes = [json!({"name": "keys", "hostPath": {"path": "/etc/kubernetes"}})];
        let container =
            json!({"name": name, "image": name, "command": [name, flag], "volumeMounts": mounts});
        let pod = json!({"kind": "Pod", "spec": {"containers": [container], "volumes": volumes}});
        fs::write(manifests.join("kube-apiserver.yaml"), pod.to_string()).unwrap();
        copy
    }
}
