//! `at`: runs a command against the cluster as it was, by pointing its `KUBECONFIG` at a temporary
//! API server.
//!
//! A [`Place`] is the node and the backup from which that server is started, and a [`Past`] is the
//! running server.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;

use clap::Args;
use etcd_operator_backup::history::{Moment, local_zone};
use etcd_operator_client::clock;
use etcd_operator_command::moment::parse_moment;
use etcd_operator_command::output::errln;
use etcd_operator_past::Question;

use super::target::ObjectNamespace;
use super::{Consumer, Past, Place, SourceFlags, failed};
use crate::error::KubectlError;
use crate::session::Session;

/// The variables that are removed from the command's environment. With them, Helm would bypass the
/// kubeconfig, and show the live cluster as if it were the past.
const REMOVED_VARIABLES: [&str; 4] =
    ["HELM_KUBEAPISERVER", "HELM_KUBECONTEXT", "HELM_KUBETOKEN", "HELM_KUBECAFILE"];

#[derive(Args)]
pub(crate) struct At {
    /// A revision, a local time such as 10:40 or "2026-12-27 10:40", an RFC 3339 time, or an age such
    /// as 15m. With --from, the default is the end of that backup.
    #[arg(value_parser = parse_moment, required_unless_present = "from")]
    moment: Option<Moment>,
    /// The command, such as kubectl, helm or k9s. Default: your shell.
    #[arg(last = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    namespace: ObjectNamespace,
    #[command(flatten)]
    source: SourceFlags,
}

impl At {
    /// Returns the command's exit code.
    pub(crate) async fn run(self, session: &Session) -> Result<u8, KubectlError> {
        let moment = self.moment.unwrap_or(Moment::Latest);
        let shown = moment.describe(&local_zone());
        if matches!(moment, Moment::Time(time) if time > clock::now()) {
            return Err(failed(format!("{shown} is in the future; the last moment is now (0s)")));
        }
        let place = Place::find(session, moment, &self.source).await?;
        let namespace = self.namespace.or_default(session);
        let run = async |past: &Past| {
            let leave = if self.command.is_empty() { " Leave this shell with `exit`." } else { "" };
            let revision = past.answer.last;
            match moment {
                Moment::Time(_) => errln!(
                    "This is the cluster at {shown} (revision {revision}), read-only.{leave}"
                ),
                _ => errln!("This is the cluster at revision {revision}, read-only.{leave}"),
            }
            self.run_command(past).await
        };
        Past::with(
            session,
            &place,
            Question::At(moment),
            Consumer::UserCommand { namespace: &namespace },
            run,
        )
        .await
    }

    /// Returns the exit code as a shell would: 128 plus the number of a fatal signal.
    async fn run_command(&self, past: &Past) -> Result<u8, KubectlError> {
        let shell = std::env::var_os("SHELL").unwrap_or_else(|| "sh".into());
        let (program, args) = self.command.split_first().unwrap_or((&shell, &[]));
        let mut command = tokio::process::Command::new(program);
        command.args(args).env("KUBECONFIG", past.kubeconfig()).kill_on_drop(true);
        command.env("KUBECACHEDIR", past.dir.path().join("cache"));
        for variable in REMOVED_VARIABLES {
            command.env_remove(variable);
        }
        let status = command.status().await;
        let status =
            status.map_err(|error| failed(format!("cannot run {}: {error}", program.display())))?;
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
    }
}
