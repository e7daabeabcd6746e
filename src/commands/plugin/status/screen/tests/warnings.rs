//! When `status` warns about backups, etcd's version and certificates.

use super::*;

#[test]
fn the_operators_own_backup_counts_while_there_is_no_other() {
    let report = json!({"name": "before-changes", "id": "a", "taken": verified()["newest"][0]});
    let members = vec![member(1, NOW, json!({"backups": [report]}))];
    let text = screen(&overview(healthy(), members, Vec::new(), Leadership::Held), NOW);
    assert!(
        text.contains("Restorable up to: 5h ago (revision 4711), from before-changes on cp1\n")
    );
    assert!(!text.contains("Warnings"), "{text}");
}

#[test]
fn an_etcd_with_known_bugs_is_named_with_the_version_to_get() {
    for (runs, to_get) in
        [("3.5.21", Some("3.5.23")), ("3.5.23", None), ("3.6.4", Some("3.6.5")), ("3.7.0", None)]
    {
        let mut status = healthy();
        status["memberStates"][1]["version"] = runs.into();
        let backups = vec![backup("nightly", verified())];
        let notices = overview(status, Vec::new(), backups, Leadership::Held).notices;
        let named = notices
            .first()
            .and_then(|notice| notice.message.split("get ").nth(1)?.split(' ').next());
        assert_eq!(named, to_get, "{runs}");
    }
}

#[test]
fn each_of_kubeadms_certificates_keeps_the_warning_until_it_is_renewed_and_loaded() {
    let soon = (NOW + 20 * DAY).as_millis() / 1000;
    let later = (NOW + 300 * DAY).as_millis() / 1000;
    let renew_all = "`kubeadm certs renew all`";
    for (files, loaded, usage, advice) in [
        (json!({"apiserver": later, "scheduler.conf": soon}), later, "scheduler.conf", renew_all),
        (json!({"apiserver": later}), soon, "apiserver", renew_all),
        (json!({"kubelet.conf": soon}), later, "kubelet.conf", "kubeadm does not renew it"),
        (json!({"ca": soon}), later, "kubernetes-ca", "issue the CA again"),
    ] {
        let status = json!({
            "kubeadm": {"certificatesExpireAt": files},
            "certificatesInUse": {"apiServerExpiresAt": loaded},
        });
        let backups = vec![backup("nightly", verified())];
        let mut observed =
            observed(healthy(), vec![member(1, NOW, status)], backups, Leadership::Held);
        observed.cluster.spec.kubeadm = Some(Default::default());
        let notices = observed.overview().notices;
        let [notice] = notices.as_slice() else { panic!("{notices:?}") };
        assert_eq!(notice.subject, format!("{usage} certificate of cp1"));
        assert!(notice.message.contains(advice), "{notice:?}");
    }
}

#[test]
fn the_ca_is_named_only_if_it_expires_itself() {
    let soon = (NOW + 20 * DAY).as_millis() / 1000;
    let later = (NOW + 3000 * DAY).as_millis() / 1000;
    for (loaded_ca, expected) in [
        (later, vec!["client certificate of cp1"]),
        (soon, vec!["ca certificate of cp1", "client certificate of cp1"]),
    ] {
        let status = json!({
            "certificatesEnd": soon,
            "certificatesInUse": {"caExpiresAt": loaded_ca},
        });
        let backups = vec![backup("nightly", verified())];
        let shown = overview(healthy(), vec![member(1, NOW, status)], backups, Leadership::Held);
        let subjects = Vec::from_iter(shown.notices.iter().map(|notice| notice.subject.as_str()));
        assert_eq!(subjects, expected);
    }
}

#[test]
fn a_missing_backup_is_no_warning_while_the_first_one_is_on_its_way() {
    for (phase, age, suspend, is_warned) in [
        ("Pending", None, false, false),
        ("Created", Some(30), false, false),
        ("Created", Some(30), true, true),
        ("Created", Some(120), false, true),
        ("Created", None, false, true),
    ] {
        let created = age.map(|age| {
            let mut default = backup("default", json!(null));
            default["spec"] =
                json!({"clusterName": "kube-etcd", "continuous": {}, "suspend": suspend});
            default["metadata"]["creationTimestamp"] =
                (NOW - Duration::from_secs(age)).to_string().into();
            default
        });
        let status = changed(healthy(), json!({"defaultBackup": phase}));
        let shown = overview(status, Vec::new(), Vec::from_iter(created), Leadership::Held);
        assert_eq!(!shown.notices.is_empty(), is_warned, "{phase} {age:?} {suspend}");
    }
}

#[test]
fn a_key_in_the_secret_is_a_warning_only_in_a_pivoted_cluster_of_boot() {
    use etcd_operator_client::installation::kubeadm::KubeadmEtcd::{External, OfBoot};
    for (kubeadm_etcd, is_pivoted, has_key, warns) in [
        (Some(OfBoot), true, true, true),
        (Some(OfBoot), true, false, false),
        (Some(OfBoot), false, true, false),
        (Some(External), true, true, false),
        (None, true, true, false),
    ] {
        let ca = json!({"ca": {"chain": [], "trusted": [], "keyInSecret": has_key}});
        let mut observed = observed(changed(healthy(), ca), vec![], vec![], Leadership::Held);
        observed.kubeadm_etcd = kubeadm_etcd;
        let pivot = json!({"bootMemberClientEndpoint": "https://10.0.0.1:12379"});
        observed.cluster.spec.self_hosted =
            is_pivoted.then(|| serde_json::from_value(pivot).unwrap());
        let text = screen(&observed.overview(), NOW);
        assert_eq!(text.contains("rotate-ca"), warns, "{text}");
    }
}
