//! `install`, `uninstall`, the chart and the release files. The API server is real; there is no
//! kubelet and no controller manager.

mod ca;
mod causes;
mod chart;
mod command;
mod dist;
mod first_pivot;
pub mod harness;
mod image;
mod lossy_proxy;
mod lost_responses;
mod proxy;
mod refused_writes;
mod release;
mod restore;
mod status;
mod uninstall;
mod upgrade;
