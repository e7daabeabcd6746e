//! `snapshot salvage` on the files of real etcds.

mod commands;
mod cuts;
mod etcd;
mod histories;
mod verify;
mod workload;
