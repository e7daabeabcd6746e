//! Churn is routine, and an accident that resembles it is not.

use super::*;

const WEB: &str = "configmaps/shop/web";
const BLOCK: &str = "net.example.com/blocks/one";

impl History {
    /// Creates an object every other second, and deletes it a second later.
    fn churn(&mut self, keys: impl Iterator<Item = String>) -> &mut Self {
        keys.fold(self, |history, key| history.create(&[&key]).pass(1).delete(&[&key]).pass(1))
    }

    fn start_pod(&mut self, id: &str, owner: &str) -> &mut Self {
        self.owned(&format!("pods/shop/p{id}"), owner);
        self.create(&[&format!("net.example.com/handles/pod.{id}")]).update(BLOCK, "plugin")
    }

    fn end_pod(&mut self, id: &str) -> &mut Self {
        self.delete(&[&format!("net.example.com/handles/pod.{id}"), &format!("pods/shop/p{id}")]);
        self.update(BLOCK, "plugin")
    }
}

fn runs(numbers: std::ops::Range<u32>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("configmaps/shop/run-{number}"))
}

#[test]
fn a_workload_is_no_part_of_an_accident_however_it_names_its_objects() {
    let words = ('g'..='z').map(|letter| format!("configmaps/shop/a{letter}a")).collect();
    for keys in [runs(0..400).collect(), words, vec!["configmaps/shop/lock".to_owned(); 20]] {
        let mut history = History::default();
        history.create(&[WEB]).wait().delete(&[WEB]).churn(keys.into_iter());
        assert_eq!(history.undo(&named("configmaps", "web"), Scope::Last), ["web", ""]);
        assert_eq!(history.lines(Verb::Deleted), ["configmaps/web in shop deleted"]);
        assert_eq!(history.lines(Verb::Created), ["configmaps/web in shop created"]);
    }
}

#[test]
fn an_old_object_with_a_name_like_those_of_churn_is_an_accident() {
    let old = "configmaps/shop/run-999";
    let mut history = History::default();
    history.create(&[old]).wait().churn(runs(0..20)).delete(&[old]).churn(runs(20..40));
    assert_eq!(history.lines(Verb::Deleted), ["configmaps/run-999 in shop deleted"]);
}

#[test]
fn an_accident_that_is_undone_again_and_again_is_no_churn() {
    let mut history = History::default();
    for _ in 0..8 {
        history.create(&[WEB]).wait().delete(&[WEB]).wait();
    }
    assert_eq!(history.lines(Verb::Deleted).len(), 8);
}

#[test]
fn the_last_version_of_a_rotated_object_is_an_accident() {
    let keys = Vec::from_iter(runs(0..10));
    let mut history = History::default();
    history.create(&[&keys[0]]);
    for pair in keys.windows(2) {
        history.wait().create(&[&pair[1]]).delete(&[&pair[0]]);
    }
    history.wait().delete(&[&keys[9]]);
    assert_eq!(history.lines(Verb::Deleted), ["configmaps/run-9 in shop deleted"]);
}

#[test]
fn old_objects_that_expire_one_by_one_are_churn_and_many_at_once_are_not() {
    let keys = Vec::from_iter(runs(0..80));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    let mut history = History::default();
    history.create(&keys[..50]).pass(86_400);
    for (old, new) in keys.iter().zip(&keys[50..]) {
        history.delete(&[old]).create(&[new]).wait();
    }
    history.delete(&keys[30..70]);
    assert_eq!(history.lines(Verb::Deleted), ["40 objects deleted within 1 s: 40 configmaps"]);
}

#[test]
fn many_objects_of_the_usual_age_that_go_at_once_are_an_accident() {
    let keys = Vec::from_iter(runs(0..40));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    let mut history = History::default();
    for key in &keys[..10] {
        history.create(&[key]).pass(300).delete(&[key]).pass(60);
    }
    history.create(&keys[10..]).pass(300).delete(&keys[10..]);
    assert_eq!(history.lines(Verb::Deleted), ["30 objects deleted within 1 s: 30 configmaps"]);
}

#[test]
fn what_a_plugin_keeps_for_each_pod_is_routine_also_when_an_accident_ends_the_pods() {
    let set = "statefulsets/shop/db";
    let policy = "net.example.com/policies/deny";
    let mut history = History::default();
    history.create(&[set, BLOCK, policy]);
    for number in 0..30 {
        history.start_pod(&number.to_string(), set).pass(600);
    }
    for number in 0..5 {
        history.pass(600).end_pod(&number.to_string());
    }
    history.update(policy, "kubectl").delete(&[set]);
    for number in 5..30 {
        history.end_pod(&number.to_string());
    }
    assert_eq!(history.undo(&named("statefulsets", "db"), Scope::Last)[1], "");
    assert_eq!(history.lines(Verb::Deleted), ["statefulsets/db in shop deleted"]);
    assert_eq!(history.lines(Verb::Updated), ["policies.net.example.com/deny updated"]);
}

#[test]
fn a_record_with_a_containers_id_is_routine_only_if_a_pod_has_ended() {
    let [ended, running] = ["a1", "b2"].map(|digits| digits.repeat(32));
    let mut history = History::default();
    history.start_pod(&ended, "set").start_pod(&running, "set").wait().end_pod(&ended);
    assert_eq!(history.lines(Verb::Deleted), [""; 0]);
    history.wait().delete(&[&format!("net.example.com/handles/pod.{running}")]);
    assert_eq!(history.lines(Verb::Deleted).len(), 1);
}

#[test]
fn of_an_object_that_a_client_keeps_rewriting_only_the_edits_of_others_are_listed() {
    let mut history = History::default();
    history.create(&[WEB]);
    for number in 0..30 {
        history.pass(20).update(WEB, if number == 15 { "kubectl" } else { "autoscaler" });
    }
    let events = history.summary(0, Some(Verb::Updated)).events;
    assert_eq!(Vec::from_iter(events.iter().map(|event| event.first_revision)), [17]);
}

#[test]
fn a_namespace_of_churn_is_counted_and_comes_back_by_its_name() {
    let mut history = History::default();
    for number in 0..10 {
        let namespace = format!("namespaces/ci-{number}");
        let content = format!("configmaps/ci-{number}/web");
        history.create(&[&namespace, &content]).wait();
        history.terminate(&namespace).delete(&[&content, &namespace]);
    }
    assert_eq!(history.summary(0, None).events, []);
    assert_eq!(history.undo(&named("namespaces", "ci-4"), Scope::Last), ["ci-4 web", ""]);

    let counts = history.summary(0, Some(Verb::Deleted)).churn;
    assert_eq!(json!(counts), json!({"configmaps": 10, "namespaces": 10}));
    let all = history.changes(&everything()).deletions;
    assert_eq!(churn_among(&all, &everything(), Scope::Last), counts);
}

#[test]
fn what_the_operator_maintains_is_routine() {
    let guard = "deployments/kube-system/etcd-guard";
    let labels = json!({"etcd.database.coreos.com/cluster": "kube-etcd"});
    let mut history = History::default();
    for generation in [1, 2] {
        history.put(guard, json!({"labels": labels, "generation": generation})).wait();
    }
    history.delete(&[guard]);
    assert_eq!(history.summary(0, None).events, []);
    assert_eq!(history.undo(&named("deployments", "etcd-guard"), Scope::Last)[0], "etcd-guard");
}
