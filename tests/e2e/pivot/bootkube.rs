//! bootkube's pivot step: it creates the v1beta2 object as plain JSON over HTTP, without this
//! project's tools, and polls `status.phase` and then etcd's member list.

use std::time::Duration;

use crate::support::Fixture;
use serde_json::Value;

#[test]
#[ignore = "needs a test bed"]
fn bootkubes_own_request_makes_the_pivot() {
    let fixture = Fixture::relayed(3);
    let request = fixture.bed.layout.checkout.join("tests/fixtures/bootkube.json");
    let mut object: Value = serde_json::from_slice(&std::fs::read(request).unwrap()).unwrap();
    object["spec"]["selfHosted"]["bootMemberClientEndpoint"] = fixture.boot_endpoint().into();
    let file = fixture.bed.layout.path("bootkube.json");
    std::fs::write(&file, object.to_string()).unwrap();
    let path = "/apis/etcd.database.coreos.com/v1beta2/namespaces/kube-system/etcdclusters";
    fixture.bed.kubectl(&["create", "--raw", path, "-f", &file.to_string_lossy()]).unwrap();

    let phase = || fixture.cluster()["status"]["phase"].as_str().unwrap_or_default().to_owned();
    fixture.until("status.phase is Running", Duration::from_secs(300), || {
        assert_ne!(phase(), "Failed", "{}", fixture.explain());
        phase() == "Running"
    });
    fixture.until("boot is out of etcd's member list", Duration::from_secs(300), || {
        fixture.members() == ["cp1-1"]
    });
    let conditions = fixture.cluster()["status"]["conditions"].to_string();
    assert!(
        conditions.contains("FieldIgnored") && conditions.contains("spec.TLS.static"),
        "{conditions}"
    );
}
