//! Rollouts of settings, pod templates and etcd versions.

mod forced;
mod settings;
mod single_endpoint;
mod version;
