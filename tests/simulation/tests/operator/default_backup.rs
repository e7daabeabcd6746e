//! A default backup that cannot be created.

use etcd_operator_model::Setup;
use etcd_operator_simulation::{BackupObstacle, Case, simulate};

#[test]
#[ignore = "long"]
fn an_obstacle_is_reported_once_and_blocks_no_pivot_and_the_backup_follows_its_removal() {
    let quota = "etcdbackups \"default\" is forbidden: exceeded quota: none";
    let role = "etcdbackups is forbidden: User \"controller\" cannot create resource";
    for (obstacle, cause, blames_role) in [
        (BackupObstacle::NameTaken, "is not for this cluster", false),
        (BackupObstacle::Forbidden(quota), quota, false),
        (BackupObstacle::Forbidden(role), role, true),
    ] {
        let outcome =
            simulate(&Case { backup_obstacle: Some(obstacle), ..Case::of(Setup::of(1, 1)) });
        assert!(outcome.complete && outcome.has_default_backup, "{obstacle:?}: {}", outcome.log);
        let events = outcome.events.iter().filter(|it| it.starts_with("DefaultBackupNotCreated"));
        let [event] = Vec::from_iter(events)[..] else { panic!("{:?}", outcome.events) };
        assert!(event.contains(cause), "{event}");
        assert_eq!(event.contains("permission"), blames_role, "{event}");
    }
}
