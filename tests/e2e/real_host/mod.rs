//! The package of `make dist` on one node that has what the test bed lacks: systemd, cgroup v2,
//! AppArmor, a real shutdown, and a clock of its own.

mod adopted;
mod host;
mod pivoted;
