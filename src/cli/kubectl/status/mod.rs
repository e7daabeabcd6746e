//! `status` and `members`.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use clap::Args;
use etcd_operator_api::cluster::MemberState;
use kube::ResourceExt as _;
use kube::api::ListParams;

use super::api::{Failure, Here, of_cluster};
use super::led::{Led, NOT_LED};
use super::overview::{Overview, Read};
use super::{Verdict, led, live, print, print_json, screen};
use crate::clock;
use crate::output::{Format, Output, errln, printable};

/// How often `--watch` refreshes.
const LOOK_EVERY: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(super) struct Status {
    /// Refresh every 2 seconds until interrupted.
    #[arg(short, long, conflicts_with = "output")]
    watch: bool,
    #[command(flatten)]
    format: Format,
}

impl Status {
    pub(super) async fn run(self, here: &Here) -> Result<Verdict, Failure> {
        if self.watch {
            while again(here).await {}
            return Ok(Verdict::Well);
        }
        let (seen, now_ms) = look(here).await?;
        match self.format.output {
            Output::Json => print_json(&seen)?,
            Output::Table => print(&screen::screen(&seen, now_ms)),
        }
        Ok(seen.verdict)
    }
}

/// Prints one refresh, and returns whether stdout is still open. API errors are shown and do not end the watch.
async fn again(here: &Here) -> bool {
    let text = match look(here).await {
        Ok((seen, now_ms)) => screen::screen(&seen, now_ms),
        Err(failure) => format!("{failure}\n"),
    };
    let clear = if std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
    let is_read =
        writeln!(std::io::stdout(), "{clear}{}\n{}", clock::now_rfc3339(), printable(&text))
            .is_ok();
    if is_read {
        clock::sleep(LOOK_EVERY).await;
    }
    is_read
}

/// Everything that one screen needs.
pub(super) async fn look(here: &Here) -> Result<(Overview, u64), Failure> {
    let cluster = here.cluster().await?;
    let (selector, all) = (of_cluster(&cluster.name_any()), ListParams::default());
    let (members, backups, led) =
        tokio::try_join!(here.list(&selector), here.list(&all), led::look(here))?;
    let lags =
        if led == Led::Yes { live::lags(here, &cluster.name_any()).await } else { BTreeMap::new() };
    let read = Read { cluster, members, backups, led, lags, now_ms: clock::now_ms() };
    Ok((read.overview(), read.now_ms))
}

#[derive(Args)]
pub(super) struct Members {
    #[command(flatten)]
    format: Format,
}

impl Members {
    pub(super) async fn run(self, here: &Here) -> Result<Verdict, Failure> {
        let (cluster, led) = tokio::try_join!(here.cluster(), led::look(here))?;
        print_members(&cluster.status.unwrap_or_default().member_states, self.format)?;
        let Some(hindrance) = led.hindrance(clock::now_ms(), &here.namespace) else {
            return Ok(Verdict::Well);
        };
        errln!("{NOT_LED}: {hindrance}");
        Ok(Verdict::Unwell)
    }
}

pub(super) fn print_members(members: &[MemberState], format: Format) -> Result<(), Failure> {
    match format.output {
        Output::Json => print_json(&members)?,
        Output::Table => print(&screen::members(members, &BTreeMap::new(), clock::now_ms())),
    }
    Ok(())
}
