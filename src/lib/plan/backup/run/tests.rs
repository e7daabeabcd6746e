use super::*;

const TIMEOUT: Duration = Duration::from_secs(600);

/// How an agent responds to a request.
#[derive(Clone, Copy, PartialEq)]
enum Agent {
    Succeeds,
    Fails,
    IsSilent,
}

fn ms(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

fn follower(node: &str) -> Source {
    Source {
        node: node.into(),
        is_eligible: true,
        is_leader: false,
        has_api_server: true,
        requested: None,
        report: None,
    }
}

fn leader(node: &str) -> Source {
    Source { is_leader: true, ..follower(node) }
}

fn three() -> Vec<Source> {
    vec![leader("cp1"), follower("cp2"), follower("cp3")]
}

fn new_run(sources: Vec<Source>) -> Run {
    Run {
        now: ms(5),
        id: "run-1".into(),
        selected: None,
        selected_at: None,
        copies: 1,
        timeout: TIMEOUT,
        sources,
    }
}

fn waiting_for_cp2(sources: Vec<Source>) -> Run {
    Run { selected: Some("cp2".into()), selected_at: Some(ms(5)), ..new_run(sources) }
}

/// Applies the decisions until the run is over. Returns the nodes that were asked, and the results.
fn simulate(
    sources: Vec<Source>,
    copies: usize,
    agent: impl Fn(&str) -> Agent,
) -> (Vec<String>, Results) {
    let mut run = Run { now: ms(1_000_000), copies, ..new_run(sources) };
    let mut asked = Vec::new();
    for _ in 0..100 {
        match run.decide() {
            Action::Select(node) => (run.selected, run.selected_at) = (Some(node), Some(run.now)),
            Action::Request(node) => {
                assert_eq!(run.selected.as_ref(), Some(&node));
                let source = run.sources.iter_mut().find(|source| source.node == node).unwrap();
                let agent = agent(node.as_str());
                let report = Report { id: run.id.clone(), has_succeeded: agent == Agent::Succeeds };
                source.requested = Some(run.id.clone());
                source.report = (agent != Agent::IsSilent).then_some(report);
                asked.push(node.to_string());
            }
            Action::Wait(deadline) => run.now = deadline,
            Action::Finish(results) => return (asked, results),
        }
    }
    panic!("the run does not finish")
}

/// How many nodes took a backup, and how many did not.
fn counts(results: &Results) -> (usize, usize) {
    (results.succeeded.len(), results.failed.len() + results.silent.len())
}

#[test]
fn followers_are_asked_one_at_a_time_and_the_leader_last() {
    for (copies, expected) in [
        (1, &["cp2"][..]),
        (2, &["cp2", "cp3"]),
        (3, &["cp2", "cp3", "cp1"]),
        (9, &["cp2", "cp3", "cp1"]),
    ] {
        let (asked, results) = simulate(three(), copies, |_| Agent::Succeeds);
        assert_eq!(asked, expected);
        assert_eq!(counts(&results), (expected.len(), 0));
    }
    let (asked, _) = simulate(vec![leader("cp1")], 2, |_| Agent::Succeeds);
    assert_eq!(asked, ["cp1"]);
}

#[test]
fn another_node_is_asked_if_one_fails_or_is_silent() {
    for agent in [Agent::Fails, Agent::IsSilent] {
        let (asked, results) =
            simulate(three(), 2, |node| if node == "cp2" { agent } else { Agent::Succeeds });
        assert_eq!(asked, ["cp2", "cp3", "cp1"]);
        assert_eq!(results.succeeded.len(), 2);
        let (asked, results) = simulate(three(), 2, |_| agent);
        assert_eq!((asked.len(), counts(&results)), (3, (0, 3)), "{results:?}");
    }
}

#[test]
fn an_unhealthy_member_is_not_asked() {
    let unhealthy = Source { is_eligible: false, ..follower("cp2") };
    let (asked, results) = simulate(vec![leader("cp1"), unhealthy.clone()], 2, |_| Agent::Succeeds);
    assert_eq!((asked, results.succeeded.len()), (vec!["cp1".to_owned()], 1));
    assert_eq!(simulate(vec![unhealthy], 2, |_| Agent::Succeeds), (Vec::new(), Results::default()));
}

#[test]
fn a_member_on_a_worker_is_backed_up_last() {
    let worker = Source { has_api_server: false, ..follower("a-worker") };
    let (asked, _) = simulate(vec![worker, leader("cp1"), follower("cp2")], 3, |_| Agent::Succeeds);
    assert_eq!(asked, ["cp2", "cp1", "a-worker"]);
}

#[test]
fn each_failure_moves_on_to_the_next_member() {
    let three = three();
    let after = |failures| best(&three, failures).map(|source| source.node.as_str());
    assert_eq!([0, 1, 2, 3].map(after), [Some("cp2"), Some("cp3"), Some("cp1"), Some("cp2")]);
    assert!(best(&[], 1).is_none());
}

#[test]
fn a_report_on_another_run_does_not_count() {
    let mut source = follower("cp2");
    source.requested = Some("run-0".into());
    source.report = Some(Report { id: "run-0".into(), has_succeeded: true });
    assert_eq!(new_run(vec![source.clone()]).decide(), Action::Select("cp2".into()));
    source.requested = Some("run-1".into());
    assert_eq!(waiting_for_cp2(vec![source]).decide(), Action::Wait(ms(5) + TIMEOUT + GRACE));
}

#[test]
fn a_node_whose_member_was_removed_is_not_waited_for() {
    assert_eq!(waiting_for_cp2(vec![follower("cp3")]).decide(), Action::Select("cp3".into()));
    let Action::Finish(results) = waiting_for_cp2(Vec::new()).decide() else { panic!() };
    assert_eq!(counts(&results), (0, 1));
}

#[test]
fn a_node_that_was_selected_in_the_future_is_not_waited_for() {
    let asked = Source { requested: Some("run-1".into()), ..follower("cp2") };
    let run = waiting_for_cp2(vec![asked, follower("cp3")]);
    let run = Run { now: ms(6_000_000), selected_at: Some(ms(31_536_000_005)), ..run };
    assert_eq!(run.decide(), Action::Select("cp3".into()));
}
