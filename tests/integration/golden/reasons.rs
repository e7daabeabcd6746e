//! Reasons, steps and decisions whose wire names derive from Rust enums.

use etcd_operator_agent::ProblemReason;
use etcd_operator_api::backup::BackupReason;
use etcd_operator_api::boot_command::CommandStep;
use etcd_operator_api::condition::ConditionReason;
use etcd_operator_backup::FailureReason;
use etcd_operator_controller::RestoreReason;
use etcd_operator_keeper::Decision;
use etcd_operator_plan::diagnosis::Problem;
use etcd_operator_plan::{Removal, RemovalCause, Restart, Step};
use etcd_operator_types::{HoldReason, KeeperReason, MemberId, NodeName, WaitFor};
use strum::VariantArray as _;

use super::facts::Facts;

#[test]
fn reasons() {
    let mut facts = Facts::default();
    HoldReason::VARIANTS.iter().for_each(|reason| facts.add(format!("cluster-blocked {reason}")));
    WaitFor::VARIANTS.iter().for_each(|reason| facts.add(format!("cluster-waiting {reason}")));
    ConditionReason::VARIANTS.iter().for_each(|reason| facts.add(format!("condition {reason}")));
    KeeperReason::VARIANTS.iter().for_each(|reason| facts.add(format!("keeper {reason}")));
    ProblemReason::VARIANTS.iter().for_each(|reason| facts.add(format!("agent {reason}")));
    BackupReason::VARIANTS.iter().for_each(|reason| facts.add(format!("backup {reason}")));
    facts.add(format!("backup {}", etcd_operator_api::backup::Recording::MOVED));
    FailureReason::VARIANTS.iter().for_each(|reason| facts.add(format!("backup {reason}")));
    RestoreReason::VARIANTS.iter().for_each(|reason| facts.add(format!("restore {reason}")));
    Problem::VARIANTS.iter().for_each(|problem| facts.add(format!("doctor {problem}")));
    CommandStep::ALL
        .iter()
        .for_each(|step| facts.add(format!("boot-command-annotation {}", step.as_str())));
    // `keeper --self-check` prints the Debug form; `output.rs` checks that on the binary.
    for decision in [
        Decision::Start,
        Decision::Join,
        Decision::Bootstrap,
        Decision::Archive,
        Decision::Wait,
        Decision::Refuse,
        Decision::Stop,
        Decision::RecordRemoval,
        Decision::AwaitDisk,
    ] {
        facts.add(format!("self-check-decision {:?}", decision(KeeperReason::Listed)));
    }
    KeeperReason::VARIANTS
        .iter()
        .for_each(|&reason| facts.add(format!("self-check-decision {:?}", Decision::Wait(reason))));
    facts.assert_compatible("reasons");
}

/// A step's kind is its Event reason and the label `step` of `etcd_operator_steps_total`. The
/// controller writes the intent text of a disruptive step to `status.intent.step`.
#[test]
fn steps() {
    let mut facts = Facts::default();
    for step in all_steps() {
        facts.add(format!("kind {}", step.kind()));
        if step.is_disruptive() {
            facts.add(format!("status.intent.step {}", step.intent_text()));
        }
    }
    facts.assert_compatible("steps");
}

/// A sample of each step.
pub fn all_steps() -> Vec<Step> {
    let node = || NodeName("cp1".into());
    let member = MemberId(10);
    vec![
        Step::RunPreflight,
        Step::SnapshotBoot,
        Step::AssignSeats { nodes: vec![node()] },
        Step::Found { node: node() },
        Step::AddLearner { node: node() },
        Step::StartMember { node: node(), member },
        Step::CountClients,
        Step::Promote { node: node(), member },
        Step::CheckGate,
        Step::MoveLeader { from: member, to: MemberId(11) },
        Step::RemoveBoot { boot: member, how: Removal::Drain { attempt: 1 } },
        Step::RemoveBoot { boot: member, how: Removal::Alive },
        Step::WithdrawBootDrain,
        Step::TombstoneBoot,
        Step::RemoveMember { node: node(), member, cause: RemovalCause::ScaleIn },
        Step::Evict { node: node(), member },
        Step::Unseat { node: node() },
        Step::Readdress { node: node(), member: Some(member) },
        Step::Readdress { node: node(), member: None },
        Step::CompareStores,
        Step::RemoveCorrupt { node: node(), member },
        Step::DisarmCorrupt { member },
        Step::Compact,
        Step::Defragment { member },
        Step::DisarmNoSpace { member },
        Step::PrepareRollOut,
        Step::EnableDowngrade,
        Step::CancelDowngrade,
        Step::RollOut { node: node(), restart: Restart::WhileQuorum },
        Step::RollOut { node: node(), restart: Restart::Overruled },
        Step::RollBack { node: node() },
        Step::CancelRollOut { node: node() },
        Step::UpgradeKeeper { node: node() },
        Step::CancelKeeperUpgrade { node: node() },
        Step::SeatVoter { node: node(), member },
        Step::LeaveToKubeadm { node: node() },
        Step::BackUp { node: node() },
        Step::AdoptMember { node: node(), restart: Restart::WhileQuorum },
        Step::ReleaseMember { node: node(), restart: Restart::WhileQuorum },
    ]
}
