//! What is chosen, what is only mentioned, and what `history` lists.

use super::*;

fn accident() -> History {
    let mut history = History::default();
    let first = "configmaps/shop/first";
    let old = "configmaps/shop/old";
    history.create(&[NAMESPACE, DEFINITION, WIDGET, first, old, "clusterroles/role"]);
    history.create(&["example.com/widgets/other/far", "configmaps/shop/slow"]).wait();
    history.delete(&[old]).wait().delete(&[first, "clusterroles/role"]).terminate(NAMESPACE);
    history.terminate(DEFINITION).delete(&[WIDGET, "example.com/widgets/other/far", DEFINITION]);
    history.wait().delete(&["configmaps/shop/slow", NAMESPACE]);
    history
}

#[test]
fn a_namespace_brings_what_went_with_it_and_what_it_needs_and_names_the_rest() {
    assert_eq!(
        accident().undo(&named("namespaces", "shop"), Scope::Last),
        ["big shop slow widgets.example.com", "far first role"]
    );
    let unknown = query(Kind::Unknown("widget".into(), String::new()), Some("big"), "");
    assert_eq!(accident().undo(&unknown, Scope::Last)[0], "big shop widgets.example.com");
}

#[test]
fn the_span_that_a_summary_prints_undoes_its_burst_and_no_other() {
    let summary = accident().summary(0, Some(Verb::Deleted));
    let [burst, single] = &*summary.events else { panic!("{summary:?}") };
    assert!(burst.to_string().starts_with("7 objects deleted within 61 s: namespaces/shop, 2 "));
    assert_eq!(single.to_string(), "configmaps/old in shop deleted");
    let scope = span_of(burst);
    assert_eq!(
        accident().undo(&everything(), scope),
        ["big far first role shop slow widgets.example.com", ""]
    );
}

#[test]
fn routine_is_neither_listed_nor_undone() {
    let web = "deployments/shop/web";
    let mut history = History::default();
    history.put(web, json!({"generation": 1})).owned("replicasets/shop/old", web);
    history.owned("replicasets/shop/new", web).create(&["leases/shop/lock", "events/shop/x"]);
    history.wait().put(web, json!({"generation": 1, "resourceVersion": "9"}));
    history.create(&["endpointslices/default/kubernetes"]);
    history.delete(&["replicasets/shop/old", "leases/shop/lock", "events/shop/x"]);
    assert_eq!(history.summary(2, None).events, []);
    history.delete(&[web]).wait().delete(&["replicasets/shop/new"]);
    assert_eq!(history.undo(&everything(), Scope::Between(0, 99))[0], "new web");
    assert_eq!(history.undo(&named("leases", "lock"), Scope::Last)[0], "lock");
}

#[test]
fn an_operators_object_is_undone_only_with_an_accident() {
    let [a, b, c] = ["a", "b", "c"].map(|name| format!("secrets/shop/{name}"));
    let mut history = History::default();
    history
        .owned(&a, WIDGET)
        .owned(&b, WIDGET)
        .create(&[&c])
        .delete(&[&a])
        .wait()
        .delete(&[&b, &c]);
    assert_eq!(history.undo(&everything(), Scope::Between(0, 99))[0], "b c");
    let events = history.summary(4, None).events;
    assert_eq!((events.len(), events[0].first_revision, events[0].count()), (1, 5, 2));
}

#[test]
fn an_object_returns_as_it_was_before_its_own_deletion() {
    let key = "configmaps/shop/a";
    let mut history = History::default();
    history.create(&[key, key]).terminate(key).terminate(key).delete(&[key]);
    history.wait().create(&[key]).terminate(key);
    let query = named("configmaps", "a");
    let all = history.changes(&query).deletions;
    let found = Vec::from_iter(
        all.iter().map(|deletion| (&*deletion.versions, deletion.began, deletion.ended)),
    );
    assert_eq!(found, [(&[2][..], 3, Some(5)), (&[6][..], 7, None)]);
    for (scope, index) in [(Scope::Last, 1), (Scope::Between(1, 9), 0)] {
        let selection = select(&all, &query, scope);
        assert_eq!((selection.chosen, selection.repeated), ([index].into(), vec![1 - index]));
    }
}

#[test]
fn a_release_has_what_its_uninstallation_deleted_and_not_what_an_upgrade_did() {
    let record = |number: u8| format!("secrets/shop/sh.helm.release.v1.blog.v{number}");
    let annotations =
        json!({"meta.helm.sh/release-name": "blog", "meta.helm.sh/release-namespace": "shop"});
    let dropped = "configmaps/shop/dropped";
    let mut history = History::default();
    for key in [dropped, DEFINITION] {
        history.put(key, json!({"annotations": annotations}));
    }
    history.create(&[&record(1), &record(2), &record(3), WIDGET]).delete(&[&record(1)]);
    let query = query(Kind::Release, Some("blog"), "");
    assert_eq!(history.undo(&query, Scope::Last)[0], "");
    history.wait().delete(&[dropped]).wait();
    history.put(&record(3), json!({"labels": {"owner": "helm", "status": "uninstalling"}}));
    history.terminate(DEFINITION).delete(&[WIDGET, DEFINITION, &record(2), &record(3)]);
    assert_eq!(
        history.undo(&query, Scope::Last)[0],
        "big sh.helm.release.v1.blog.v2 sh.helm.release.v1.blog.v3 widgets.example.com"
    );
}

#[test]
fn a_slow_uninstallation_is_one_accident() {
    let [one, two] = [1, 2].map(|number| format!("secrets/shop/sh.helm.release.v1.blog.v{number}"));
    let release =
        json!({"meta.helm.sh/release-name": "blog", "meta.helm.sh/release-namespace": "shop"});
    let mut history = History::default();
    history.create(&[&one, &two]).put("configmaps/shop/a", json!({"annotations": release}));
    history.put(&two, json!({"labels": {"owner": "helm", "status": "uninstalling"}}));
    history.delete(&["configmaps/shop/a"]).wait().delete(&[&one, &two]);
    let [chosen, _] = history.undo(&query(Kind::Release, Some("blog"), ""), Scope::Last);
    assert_eq!(chosen, "a sh.helm.release.v1.blog.v1 sh.helm.release.v1.blog.v2");
}

#[test]
fn an_object_that_was_replaced_just_before_its_namespace_went_returns_as_it_was_last() {
    let key = "configmaps/shop/a";
    let mut history = History::default();
    history.create(&[NAMESPACE, key]).delete(&[key]).create(&[key]).terminate(NAMESPACE);
    let query = named("namespaces", "shop");
    let all = history.delete(&[key, NAMESPACE]).changes(&query).deletions;
    let chosen = select(&all, &query, Scope::Last).chosen.into_iter();
    assert_eq!(Vec::from_iter(chosen.map(|index| all[index].versions[0])), [1, 4]);
}

#[test]
fn an_encrypted_object_that_went_later_is_a_candidate() {
    let secret = "secrets/shop/hidden";
    let mut history = History::default();
    history.store(secret, Some(CIPHERTEXT.into()));
    history.create(&[WIDGET]).terminate(WIDGET).wait().delete(&[WIDGET, secret]);
    let query = query(Kind::Served("widgets".into(), "example.com".into()), Some("big"), "");
    assert_eq!(candidates(history.changes(&query).deletions, &query, Scope::Last).len(), 2);
}

#[test]
fn the_claim_of_a_stateful_set_and_each_of_many_updates_is_listed() {
    let claim = "persistentvolumeclaims/shop/data";
    let mut history = History::default();
    let owners =
        json!({"ownerReferences": [{"kind": "StatefulSet", "uid": "a", "controller": true}]});
    let stored = json!({"kind": "PersistentVolumeClaim", "metadata": owners}).to_string();
    history.store(claim, Some(stored));
    for generation in 1..=2 {
        for number in 0..6 {
            history.put(&format!("deployments/shop/{number}"), json!({"generation": generation}));
        }
    }
    let events = history.delete(&[claim]).summary(8, None).events;
    assert_eq!((events.len(), events[0].change), (7, Verb::Deleted));
}

#[test]
fn a_dependent_that_is_not_collected_yet_is_chosen_with_its_owner() {
    let mut history = History::default();
    history.create(&[WIDGET]).owned("secrets/shop/part", WIDGET).delete(&[WIDGET]);
    assert_eq!(history.undo(&everything(), Scope::Between(3, 3))[0], "big part");
}

#[test]
fn a_selector_is_read_as_by_kubectl() {
    let mut history = History::default();
    history.put("configmaps/a/web", json!({"labels": {"app": "web", "tier": "1"}}));
    history.put("configmaps/a/db", json!({"labels": {"app": "db"}})).create(&["configmaps/a/none"]);
    history.delete(&["configmaps/a/web", "configmaps/a/db", "configmaps/a/none"]);
    for (selector, expected) in [
        ("app=web", "web"),
        ("app!=web", "db none"),
        ("app in (web, db),!tier", "db"),
        ("app notin (db), app", "web"),
    ] {
        assert_eq!(history.undo(&query(Kind::Any, None, selector), Scope::Last)[0], expected);
    }
    for text in ["", "app=a b", "app in a", "!app=web", "app>1"] {
        assert!(text.parse::<Selector>().is_err(), "{text}");
    }
}

#[test]
fn a_namespace_mentions_what_it_lost_in_the_minutes_before() {
    let (all, selection) = accident().select(&named("namespaces", "shop"), Scope::Last);
    assert_eq!(names(&all, selection.earlier), "old");
}

#[test]
fn a_namespace_does_not_bring_the_dependent_of_an_owner_that_went_before_it() {
    let binding = "rolebindings/shop/granted";
    let mut history = History::default();
    history.create(&[NAMESPACE, WIDGET]).owned(binding, WIDGET).delete(&[WIDGET]);
    history.terminate(NAMESPACE).delete(&[binding, NAMESPACE]);
    assert_eq!(history.undo(&named("namespaces", "shop"), Scope::Last), ["shop", "big granted"]);
}

#[test]
fn an_owner_does_not_bring_a_dependent_that_went_before_it() {
    let binding = "rolebindings/shop/granted";
    let mut history = History::default();
    history.create(&[WIDGET]).owned(binding, WIDGET).delete(&[binding, WIDGET]);
    assert_eq!(history.undo(&query(Kind::Any, Some("big"), ""), Scope::Last), ["big", "granted"]);
}

#[test]
fn a_second_undelete_does_not_bring_what_was_removed_after_the_first() {
    let binding = "rolebindings/shop/granted";
    let mut history = History::default();
    history.create(&[NAMESPACE, binding]).terminate(NAMESPACE).delete(&[binding, NAMESPACE]);
    history.wait().create(&[NAMESPACE, binding]).wait().delete(&[binding]);
    let (all, selection) = history.select(&named("namespaces", "shop"), Scope::Last);
    assert_eq!(names(&all, selection.chosen), "shop");
    assert_eq!(names(&all, selection.deleted_again), "granted");
}

#[test]
fn the_undo_of_a_slow_namespace_leaves_out_what_was_removed_meanwhile() {
    let slow = "configmaps/shop/slow";
    let mut history = History::default();
    history.create(&[NAMESPACE, slow, "clusterroles/role"]).terminate(NAMESPACE);
    history.wait().delete(&["clusterroles/role"]).wait().delete(&[slow, NAMESPACE]);
    let events = history.summary(0, Some(Verb::Deleted)).events;
    assert_eq!(history.undo(&everything(), span_of(&events[1])), ["shop slow", ""]);
}

#[test]
fn objects_that_never_existed_together_are_not_related() {
    let mut history = History::default();
    for key in ["configmaps/shop/a", "configmaps/shop/b", "configmaps/shop/c"] {
        history.create(&[key]).delete(&[key]);
    }
    assert_eq!(history.undo(&named("configmaps", "b"), Scope::Last), ["b", ""]);
}

#[test]
fn an_encrypted_namespace_brings_its_content_once_its_beginning_is_known() {
    let mut history = History::default();
    history.store(NAMESPACE, Some(CIPHERTEXT.into())).create(&[WIDGET]);
    history.store(NAMESPACE, Some(CIPHERTEXT.into())).delete(&[WIDGET]).wait().delete(&[NAMESPACE]);
    let query = named("namespaces", "shop");
    for scope in [Scope::Last, Scope::Between(5, 5)] {
        let (mut all, _) = history.select(&query, scope);
        all.last_mut().unwrap().began_earlier(3);
        classify(&mut all);
        assert_eq!(names(&all, select(&all, &query, scope).chosen), "big shop");
    }
}
