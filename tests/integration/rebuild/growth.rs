//! The size with which a rebuilt cluster of kubeadm pivots.

use etcd_operator_api::growth::GROWS_FROM;
use serde_json::json;

use super::harness::Machines;

const REBUILD: &str = "rebuild --identity $IDENTITY --boot-peer-url https://$NEW:12380 --yes";
const DATABASE: &str = "new/var/lib/etcd-boot/member/snap/db";

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn a_size_that_grew_starts_at_one_again_and_a_chosen_size_stays() {
    for (grows_from, is_chosen) in [("3", false), ("2", true)] {
        let mut machines = Machines::up();
        let cluster = json!({
            "apiVersion": "etcd.database.coreos.com/v1beta2",
            "kind": "EtcdCluster",
            "metadata": {"name": "kube-etcd", "annotations": {GROWS_FROM: grows_from}},
            "spec": {"size": 3, "selfHosted": {"bootMemberClientEndpoint": "https://192.0.2.1:12379"}},
        });
        machines.ok("kubectl delete -n kube-system etcd kube-etcd");
        machines.ok(&format!("echo '{cluster}' | kubectl create -n kube-system -f -"));
        machines.ok("back_up && power_off");
        machines.save_keys();

        let steps = machines.ok(REBUILD);
        assert_eq!(steps.contains("--replicas=3"), is_chosen, "{steps}");
        for field in [r#""size":1[,}]"#, r#"grows-from":"1""#] {
            machines.expect(&format!("grep -aq '{field}' {DATABASE}"), is_chosen.into(), &[]);
        }
    }
}
