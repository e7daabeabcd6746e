//! Documents that must not drift from the code.

mod commands;
mod crds;
mod external_restore;
mod imports;
mod links;
pub mod markdown;
mod modes;
mod monitoring;
mod new_cluster;
mod programs;
mod reference;
mod runbooks;

fn read(file: &str) -> String {
    std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}
