//! The files in `crds/` are generated from the Rust types.

use etcd_operator_etcd::yaml;

#[test]
fn the_committed_crds_match_the_types() {
    for (name, crd) in etcd_operator_api::crds() {
        let path = format!("{}/crds/{name}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).unwrap();
        let in_repository: serde_json::Value = yaml::decode(text.as_bytes()).unwrap();
        assert_eq!(in_repository, serde_json::to_value(&crd).unwrap(), "{path}: run `make crds`");
    }
}
