//! Rollouts of settings, pod templates and etcd versions.

mod forced;
mod from_0_4_0;
mod from_release;
mod settings;
mod single_endpoint;
mod version;
