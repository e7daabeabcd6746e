//! `snapshot salvage` on the files of real etcds.

mod commands;
mod cuts;
mod etcd;
mod histories;
mod old_values;
mod repeated_puts;
mod short_log;
mod story;
mod verify;
mod workload;
