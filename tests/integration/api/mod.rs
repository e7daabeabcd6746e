//! The CRDs and `deploy/` against a real API server: validation, RBAC and admission policies.
//!
//! The subjects share one API server, because starting it takes longer than the checks. Their order
//! matters: later ones use objects that earlier ones create.

mod backup_schema;
mod cluster_schema;
mod controller;
mod documents;
pub mod harness;
mod keys;
mod kubectl;
mod lost_copies;
mod offsite;
mod permissions;
mod protection;
mod replicas;
mod restore_schema;
mod rotate_ca;

use harness::{Api, ROOT};

use crate::wait::timeout_flag;

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn the_api_server_enforces_schemas_rbac_and_admission_policies() {
    let api = Api::up();
    api.ok(&["apply", "-k", &format!("{ROOT}/deploy")], None);
    for kind in ["etcdbackups", "etcdclusters", "etcdmembers", "etcdrestores"] {
        let crd = &format!("crd/{kind}.etcd.database.coreos.com");
        api.ok(&["wait", "--for=condition=Established", &timeout_flag("timeout"), crd], None);
        // A non-structural schema is still served, but without validation. Only a condition shows
        // it.
        let text = api.ok(&["get", crd, "-o", "json"], None);
        assert!(!text.contains("NonStructuralSchema"), "{crd}");
    }
    cluster_schema::valid_clusters_are_accepted(&api);
    cluster_schema::invalid_clusters_are_rejected(&api);
    backup_schema::valid_backups_are_accepted(&api);
    backup_schema::invalid_backups_are_rejected(&api);
    restore_schema::valid_restores_are_accepted(&api);
    restore_schema::invalid_restores_are_rejected(&api);
    cluster_schema::immutable_fields_cannot_change(&api);
    cluster_schema::the_scale_subresource_is_validated(&api);
    cluster_schema::applying_twice_changes_nothing(&api);
    controller::controllers_serve_metrics_and_probes(&api);
    permissions::service_accounts_have_minimal_permissions(&api);
    permissions::agents_write_only_their_own_nodes_status(&api);
    kubectl::the_plugin_reports_and_changes_objects(&api);
    protection::datastore_dependencies_cannot_be_deleted_by_mistake(&api);
}
