//! The findings about an etcd that does not serve its data, and the way back from each.
//!
//! Each [`Fault`] of the machine becomes one finding. An unfinished repair hides them all, because that
//! repair has stopped etcd itself. `recovery` has the advice for lost data.

use super::Severity::{Critical, Warning};
use super::recovery::{
    SALVAGE, can_salvage, how_to_repair_data, how_to_replace, how_to_start, others_serve,
};
use super::{Disk, FIX, Facts, Fault, Finding, Node, Problem, Repair, Signer, Starter, quorum};

/// The texts about one fault.
struct Explanation {
    /// What was observed.
    why: String,
    /// What the administrator should do.
    next: String,
}

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let Some(node) = &facts.node else { return Vec::new() };
    if !node.stopped_pods.is_empty() {
        let pods = node.stopped_pods.join(", ");
        let evidence = format!("a repair by this command has stopped {pods}, and is not finished");
        let severity = if node.may_serve { Warning } else { Critical };
        let finding = Finding::new(Problem::RepairUnfinished, severity, evidence, FIX);
        return vec![finding.with_repair(Some(Repair::Salvage))];
    }
    node.faults.iter().map(|fault| finding(facts, node, fault)).collect()
}

fn finding(facts: &Facts, node: &Node, fault: &Fault) -> Finding {
    let Explanation { why, next } = match (fault, stopped_kubelet(facts, node)) {
        // These are the last words of a pod that has ended, and may be much older than the outage.
        (Fault::Logged(_) | Fault::Keeper { .. }, Some(kubelet)) => {
            let last = explain(facts, node, fault);
            if node.has_kubelet {
                // A kubelet that started before its certificate expired still runs static pods.
                Explanation {
                    why: format!("{}. That may be old, because {}", last.why, kubelet.why),
                    next: format!("{}. For the kubelet, {}", last.next, kubelet.next),
                }
            } else {
                Explanation {
                    why: format!("{}. From before that, {}", kubelet.why, last.why),
                    next: format!("{}. If etcd then fails again: {}", kubelet.next, last.next),
                }
            }
        }
        _ => explain(facts, node, fault),
    };
    let (problem, evidence) = match fault {
        Fault::UnreadableManifest(_) | Fault::MissingManifest => (Problem::NotRunning, why),
        Fault::InvalidConfiguration { .. } if node.process.is_some() => {
            let evidence = format!("etcd runs on this machine, but its next start fails: {why}");
            return Finding::new(Problem::InvalidConfiguration, Warning, evidence, next);
        }
        _ if node.may_serve => {
            (Problem::DataDamaged, format!("etcd runs on this machine, but {why}"))
        }
        _ if node.process.is_some() => {
            (Problem::NotRunning, format!("etcd does not respond on this machine: {why}"))
        }
        _ => (Problem::NotRunning, format!("etcd does not run on this machine: {why}")),
    };
    let is_salvageable = matches!(fault, Fault::Damaged(_)) && can_salvage(facts, node);
    Finding::new(problem, Critical, evidence, next)
        .with_repair(is_salvageable.then_some(Repair::Salvage))
}

fn explain(facts: &Facts, node: &Node, fault: &Fault) -> Explanation {
    let origin = &node.origin;
    let dir = &node.data_dir;
    match fault {
        Fault::UnreadableManifest(why) => Explanation {
            why: format!("the kubelet cannot run etcd: {why}"),
            next: "correct the file; the kubelet then starts etcd".into(),
        },
        Fault::InvalidConfiguration { path, error } => Explanation {
            why: format!("its configuration file {path} is not valid: {error}"),
            next: "correct the file, and run this command again; YAML is indented with spaces, \
                   never tabs"
                .into(),
        },
        Fault::StoppedContainer { name, exit_code, error } => {
            stopped_container(name, *exit_code, error.as_deref())
        }
        Fault::MissingManifest => Explanation {
            why: "the API server uses a local etcd, and /etc/kubernetes/manifests has no \
                  etcd.yaml, nor another pod whose command is etcd"
                .into(),
            next: "move the file back, or start what has run etcd before. Only if kubeadm's file \
                   is lost and the data is in /var/lib/etcd/member, run `kubeadm init phase etcd \
                   local`; without that data it starts an empty etcd"
                .into(),
        },
        Fault::MissingAddress(ip) => Explanation {
            why: format!("it listens on {ip}, which this machine does not have"),
            next: format!(
                "give the machine that address again, or change it in {origin}; see \
                 docs/runbooks/addresses-changed.md"
            ),
        },
        Fault::MissingFile { path, flag } => Explanation {
            why: format!("{path} does not exist"),
            next: format!("put the file back, or correct --{flag} in {origin}"),
        },
        Fault::NoAccess { path, user } => Explanation {
            why: format!("it runs as the user {user}, who has no access to {path}"),
            next: format!("run `chown -R {user} {path}`, and then {}", how_to_start(node)),
        },
        Fault::Removed => Explanation {
            why: "its member was removed from the cluster".into(),
            next: how_to_replace(facts, node),
        },
        Fault::DataGone => Explanation {
            why: format!("its member has started before, and {dir} has no data"),
            next: format!(
                "if that is on a disk of its own, mount it. Otherwise {}",
                how_to_replace(facts, node)
            ),
        },
        Fault::Damaged(why) => Explanation {
            why: format!("its data in {dir} is damaged: {why}"),
            next: how_to_repair_data(facts, node),
        },
        Fault::Deleted(file) => deleted_database(facts, node, file),
        Fault::TooManyConnections { limit, client } => Explanation {
            why: format!("it accepts no more connections, because it may open only {limit} files"),
            next: format!(
                "stop the client that keeps its connections open{}, or raise LimitNOFILE for {origin}",
                client.map(|ip| format!(" (most are from {ip})")).unwrap_or_default()
            ),
        },
        Fault::Keeper { reason, message } => Explanation {
            why: format!("its keeper reports: {message}"),
            next: format!("see {reason} in docs/runbooks/reasons.md"),
        },
        Fault::Logged(error) => {
            Explanation { why: format!("its log says: {error}"), next: remedy(error).into() }
        }
        Fault::Unexplained => unexplained(facts, node),
    }
}

/// `file` is the link in `/proc` through which the database can be read while etcd keeps running.
fn deleted_database(facts: &Facts, node: &Node, file: &str) -> Explanation {
    let dir = &node.data_dir;
    let why = format!("its database in {dir} was deleted, so its next start loses the data");
    let next = if others_serve(facts, node) && facts.members.len() > 1 {
        how_to_replace(facts, node)
    } else {
        format!(
            "do not stop it yet. Stop its clients, run `etcd-operator snapshot save \
             DIRECTORY`, and restore that snapshot. If the save fails, copy {file}, and \
             see {SALVAGE}"
        )
    };
    Explanation { why, next }
}

fn stopped_container(name: &str, exit_code: i64, error: Option<&str>) -> Explanation {
    let exited = format!("its container {name} has exited with code {exit_code}");
    let commands = format!("`docker logs {name}` has its log, and `docker start {name}` starts it");
    match error {
        Some(error) => Explanation {
            why: format!("{exited}, and its log says: {error}"),
            next: format!("{}. {commands}", remedy(error)),
        },
        None => Explanation { why: exited, next: commands },
    }
}

/// Advice for an error in etcd's log. The first match wins, so the general word "flag" is last.
fn remedy(error: &str) -> &'static str {
    match error.to_lowercase().as_str() {
        text if text.contains("address already in use") => {
            "find what uses the port with `ss -ltnp`"
        }
        text if text.contains("no space left") => {
            "free space; delete nothing in etcd's directory `member`"
        }
        text if text.contains("read-only file system") => {
            "make that file system writable, also in etcd's pod or unit; `dmesg` shows disk errors"
        }
        text if text.contains("permission denied") => {
            "give that file to the user that etcd runs as"
        }
        text if text.contains("shadowed") || text.contains("conflicting environment") => {
            "remove either that variable or that flag; a unit's variables are in its EnvironmentFile"
        }
        text if ["downgrade", "v2store", "storage version", "schema"]
            .iter()
            .any(|word| text.contains(word)) =>
        {
            "start the version of etcd that has run on this data before, and follow etcd's guide for \
             the upgrade or the downgrade"
        }
        text if text.contains("error unmarshaling json") => {
            "correct that value in etcd's configuration file; several URLs are one string with commas"
        }
        text if text.contains("couldn't find local name") => {
            "give this member the same name in --name and in --initial-cluster"
        }
        text if text.contains("flag") => {
            "correct that flag; each minor version of etcd removes some"
        }
        _ => "this command knows no remedy for that; keep the data directory as it is",
    }
}

/// A kubelet that would have to start etcd's pod, and does not run or cannot start again.
fn stopped_kubelet(facts: &Facts, node: &Node) -> Option<Explanation> {
    // systemd restarts such a kubelet every ten seconds, so its process proves nothing.
    let has_expired = facts.certificates.iter().any(|certificate| {
        certificate.signer == Signer::Kubelet && certificate.expires <= facts.now
    });
    if node.has_kubelet && !has_expired || node.process.is_some() {
        return None;
    }
    match &node.starter {
        Starter::Unit(_) | Starter::Other => None,
        _ if has_expired => Some(Explanation {
            why: "the kubelet does not start with an expired certificate".into(),
            next: "see docs/runbooks/certificates-expired.md#the-kubelets-certificate".into(),
        }),
        Starter::Kubelet(manifest) if manifest.contains("/rancher/rke2/") => Some(Explanation {
            why: "RKE2's kubelet does not run".into(),
            next: "run `systemctl status rke2-server`, and run `systemctl start rke2-server`"
                .into(),
        }),
        Starter::Kubeadm | Starter::Kubelet(_) | Starter::Keeper { .. } => Some(Explanation {
            why: "the kubelet does not run".into(),
            next: "start the kubelet's service, or read why it fails with `systemctl status`"
                .into(),
        }),
    }
}

/// The likeliest cause when etcd's files and its log show none: a disk, the peers, or its starter.
fn unexplained(facts: &Facts, node: &Node) -> Explanation {
    if let Some(obstacle) = node.disks().find_map(Disk::obstacle)
        && node.process.is_none()
    {
        return Explanation {
            why: obstacle,
            next: format!("see the finding above, and then {}", how_to_start(node)),
        };
    }
    let no_error = if node.has_log {
        "no error was found in its files or its log"
    } else {
        "no error was found in its files, and its log was not found"
    };
    match &node.starter {
        _ if node.process.is_some() && facts.members.len() > 1 => not_joined(facts),
        _ if node.process.is_some() => Explanation {
            why: format!(
                "its process exists{}",
                quorum::quote_last_warning(facts).unwrap_or_default()
            ),
            next: "check whether it is paused, or waits for its disk".into(),
        },
        Starter::Unit(unit) => Explanation {
            why: no_error.into(),
            next: format!("run `systemctl status {unit}`, and {}", how_to_start(node)),
        },
        Starter::Other => {
            Explanation { why: "no error was found in its files".into(), next: how_to_start(node) }
        }
        _ if let Some(kubelet) = stopped_kubelet(facts, node) => kubelet,
        _ => Explanation {
            why: no_error.into(),
            next: "look for etcd in the kubelet's log; its image may be missing".into(),
        },
    }
}

/// Explains a member that has a process and does not respond, by the calls to its peers.
fn not_joined(facts: &Facts) -> Explanation {
    let symptoms =
        Vec::from_iter(quorum::troubles(facts).into_iter().map(|trouble| trouble.symptom));
    let why = if symptoms.is_empty() {
        format!("it has not joined{}", quorum::quote_last_warning(facts).unwrap_or_default())
    } else {
        format!("it has not joined; {}", symptoms.join("; "))
    };
    Explanation { why, next: quorum::advice_on_peers(facts) }
}
