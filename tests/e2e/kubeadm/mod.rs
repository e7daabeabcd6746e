//! Clusters that kubeadm has made: adoption, release, and all that happens between the two.

mod adopt_and_release;
mod bad_day;
mod by_hand;
mod by_manifest;
mod certificates;
mod cluster_api;
mod damaged;
mod findings;
mod from_release;
mod join_and_reset;
mod kind;
mod lived_in;
mod obstacles;
mod operations;
mod power_cut;
mod rollback;
mod runbooks;
mod unwritable_run;
mod upgrade;
