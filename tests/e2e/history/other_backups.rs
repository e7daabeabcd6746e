//! `--from` a continuous and a single backup in a bucket.

use etcd_operator_bed::layout::HOST_IP;
use etcd_operator_bed::stores::{BUCKET, Server};
use serde_json::json;

use super::accidents::{adopted, plugin, printed, run};
use super::encrypt;
use super::restore::record_into;
use crate::support::backups::{KEY_FILE, bucket};
use crate::support::kubeadm::LIMIT;
use crate::support::objects::{NAMESPACE, object, status};

#[test]
#[ignore = "needs a test bed; soak"]
fn the_past_is_read_from_a_bucket_also_without_the_controller() {
    let (fixture, server) = (adopted(), Server::up(HOST_IP));
    let colour = || run(&fixture, "get configmap web -o jsonpath={.data.colour}").trim().to_owned();
    run(&fixture, "create configmap web --from-literal=colour=blue");
    record_into(&fixture, &server);
    run(&fixture, "delete configmap web");
    let history = plugin(&fixture, "history --deleted --from far", 0, &["configmaps/web"]);
    let undo = printed(&history, "undo: ");
    assert!(undo.ends_with("--from far"), "{undo}");
    plugin(&fixture, &format!("{undo} --yes"), 0, &["back 1 object"]);
    assert_eq!(colour(), "blue");

    encrypt(&fixture);
    let s3 = bucket(&server, &format!("{BUCKET}/single")).1;
    let spec = json!({"clusterName": "kube-etcd", "storageType": "S3", "s3": s3});
    fixture.bed.apply(&object("EtcdBackup", "once", &spec)).unwrap();
    let newest = || status(&fixture, "etcdbackup", "once")["newest"][0]["path"].clone();
    fixture.until("the backup is taken", LIMIT, || newest().is_string());
    let file = newest().as_str().unwrap().rsplit('/').next().unwrap().to_owned();
    run(
        &fixture,
        &format!("scale deployment/etcd-operator-controller -n {NAMESPACE} --replicas=0"),
    );

    run(&fixture, r#"patch configmap web -p {"data":{"colour":"red"}}"#);
    plugin(&fixture, &format!("revert cm/web --yes --from once --identity {KEY_FILE}"), 0, &[]);
    assert_eq!(colour(), "blue");
    let at = format!("at --from once:{file} --identity {KEY_FILE} -- kubectl get cm web -o yaml");
    plugin(&fixture, &at, 0, &["colour: blue"]);

    plugin(&fixture, "undelete cm/web --from once", 1, &["encrypted"]);
    let missing = plugin(&fixture, "undelete cm/web --from once:x.db", 1, &["single/x.db", "404"]);
    assert!(!missing.contains("age1"), "the pod's public key is no part of the error");
    plugin(&fixture, "undelete cm/web --from nightly", 1, &["neither an EtcdBackup"]);
    run(&fixture, &format!("delete secret etcd-backup -n {NAMESPACE}"));
    plugin(&fixture, "undelete cm/web --from once", 1, &["Secret etcd-backup not found"]);
    fixture.bed.apply(&bucket(&server, "").0).unwrap();
    let settings = json!({"data": {"ETCD_OPERATOR_ALLOWED_BACKUP_LOCATIONS": "s3://other"}});
    run(&fixture, &format!("patch configmap etcd-operator -n {NAMESPACE} -p {settings}"));
    plugin(&fixture, "undelete cm/web --from once", 1, &["not among the allowed"]);
}
