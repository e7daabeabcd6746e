//! A copy of a cluster must not take over the backups of the one that lives on.

use super::WAITS_FOR_API;
use super::harness::Machines;

const CREATE_BUCKET_BACKUP: &str = r#"echo '{"apiVersion": "etcd.database.coreos.com/v1beta2",
    "kind": "EtcdBackup", "metadata": {"name": "offsite"},
    "spec": {"clusterName": "kube-etcd", "storageType": "S3", "s3": {"path": "b/p"}, "continuous": {}}
    }' | kubectl create -n kube-system -f -"#;
/// Nothing listens at its URL.
const CREATE_NODE_WEBHOOK: &str = r#"echo '{"apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "policy"},
    "webhooks": [{"name": "nodes.policy.test", "clientConfig": {"url": "https://127.0.0.1:1"},
        "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["nodes"]}]}]
    }' | kubectl create -f -"#;
const SUSPENDS: &str = "Suspend EtcdBackup offsite, so that nothing is written to s3://b/p";

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn a_rehearsal_has_its_own_endpoint_and_writes_to_no_bucket() {
    let mut machines = Machines::up();
    machines.ok(CREATE_BUCKET_BACKUP);
    machines.ok("back_up && mv backup earlier && mkdir backup");
    machines.ok("etcdctl put last write && back_up && mv backup later && mv earlier backup");
    machines.save_keys();
    machines.refuses("rebuild_node --yes --rehearse", &["still responds", "does not reach it"]);
    machines.ok("power_off; ip address delete $ENDPOINT/32 dev lo");

    // A real rebuild from a downloaded copy does not write to the bucket either.
    let resumes = r#"patch etcdbackup offsite --type=merge -p '{\"spec\":{\"suspend\":false}}'"#;
    machines.changes_nothing("rebuild_node --dry-run -o json", 0, &[SUSPENDS, resumes]);

    let while_it_grows = "FLAGS=--rehearse rebuild_and_meanwhile cp -r later/. backup";
    let plan = machines.expect(while_it_grows, 4, &[SUSPENDS, "wipe it after", WAITS_FOR_API]);
    assert!(!plan.contains("on each worker") && !plan.contains("without a taint"));
    machines.expect("grep -r $ENDPOINT:6443 new/etc/kubernetes", 1, &[]);
    machines.ok("export KUBECONFIG=$PWD/new/etc/kubernetes/admin.conf && power_on new");
    machines.expect("rebuild_node", 6, &["with another --rehearse"]);
    machines.expect("rebuild_node --rehearse", 4, &["to register its Node: if this lasts"]);
    assert_eq!(machines.get("etcdbackup/offsite", ".spec.suspend"), "true");
    assert_eq!(machines.get("configmap/etcd-operator", ".data.*"), "https://192.0.2.4:6443");

    machines.ok(CREATE_NODE_WEBHOOK);
    machines.expect("rebuild_node --rehearse", 4, &["nodes.policy.test", "failurePolicy: Ignore"]);
}

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn production_comes_back_after_one_question_although_a_copy_has_written_to_its_backup() {
    let mut machines = Machines::up();
    machines.ok("back_up");
    machines.save_keys();
    machines.ok("power_off");
    machines.expect("rebuild_node --yes", 4, &[WAITS_FOR_API]);
    machines.ok("power_on new && etcdctl put written-by rehearsal && back_up && power_off");
    machines.ok("mv new rehearsed && mkdir -p new/var/lib");
    // Until production stores more, only the plan can tell.
    machines.ok("sed -i 's/\"lineage\": 0/\"lineage\": 4/' $(ls backup/*.json | tail -1)");
    let told = ["this history was rebuilt on cp4 at ", "If that was a rehearsal, add --history "];
    machines.changes_nothing("rebuild_node --dry-run", 0, &told);

    machines.ok("sed -i 's/\"lineage\": 4/\"lineage\": 0/' $(ls backup/*.json | tail -1)");
    machines.ok("power_on old && etcdctl put written-by production && back_up && power_off");
    let question =
        machines.changes_nothing("rebuild_node --yes --may-lose-writes", 6, &["is ambiguous"]);
    let line = question
        .lines()
        .find(|line| line.contains("--history ") && !line.contains(" on cp4, "))
        .unwrap();
    let production = line.split_whitespace().nth(1).unwrap();
    machines.expect(&format!("rebuild_node --yes --history {production}"), 4, &[WAITS_FOR_API]);
    machines.ok("power_on new");
    assert_eq!(machines.ok("etcdctl get written-by --print-value-only"), "production");
}
