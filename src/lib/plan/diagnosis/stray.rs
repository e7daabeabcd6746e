//! The finding about an etcd that runs in the place of the machine's configured one.
//!
//! Only the administrator knows which of the two has the right data. So the finding shows the
//! directory and the revision of both, gives advice for either case, and has no repair.

use std::fmt;

use super::{Finding, Instance, Problem, Severity, Stray};

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revision = self.revision.map(|revision| format!(", database at revision {revision}"));
        write!(f, "{} (data in {}{})", self.origin, self.data_dir, revision.unwrap_or_default())
    }
}

impl Stray {
    pub(super) fn finding(&self) -> Finding {
        let Self { port, process, running, configured } = self;
        let origin = &configured.origin;
        let evidence = format!(
            "the etcd of {configured} does not run, and another etcd has its port {port}: {running}"
        );
        let next = format!(
            "if your data is in {}, stop process {process}, and disable what starts it (`systemctl \
             status {process}` names that). Then start the etcd of {origin}, and restart its \
             clients. If the running etcd is the right one, move {origin} away instead. Keep both \
             data directories",
            configured.data_dir
        );
        Finding::new(Problem::NotRunning, Severity::Critical, evidence, next)
    }
}
