//! `offsite`: sets up the backup that survives the loss of all machines.
//!
//! | Step | Module | Changes |
//! |---|---|---|
//! | Read the objects that exist | `existing` | Nothing |
//! | Choose the bucket and its credentials | `destination` | Nothing |
//! | Choose the recipients | `keys` | Nothing |
//! | Try the bucket, the permissions and the writes | `checks`, `plan` | One test object, which is deleted |
//! | Write the key file and the objects | `plan` | The key file comes first, so that no backup lacks its key |
//! | Wait for a drill | `follow`, which `progress` decides for | The EtcdBackup's status |
//! | Say what to keep, and how to rebuild | `instructions` | Nothing |
//!
//! Each step starts from what exists, so a second run continues or repeats the first.

mod checks;
mod destination;
mod existing;
mod follow;
mod instructions;
mod keys;
mod plan;
mod progress;
mod refusal;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use etcd_operator_backup::Address;
use etcd_operator_command::identity::parse_recipient;
use etcd_operator_command::links::OFFSITE;
use etcd_operator_command::location::{AddressParser, BucketCaFlag};
use etcd_operator_command::output::{errln, print, say};
use etcd_operator_command::timeout::parse_seconds;
use kube::ResourceExt as _;

use self::destination::{Destination, Request};
use self::existing::Existing;
use self::instructions::Instructions;
use self::keys::Keys;
use self::plan::{Plan, Write};
use self::progress::{Goal, Outcome};
pub(crate) use self::refusal::Refusal;
use crate::error::KubectlError;
use crate::session::Session;
use crate::verdict::Verdict;

#[derive(Args)]
pub(crate) struct Offsite {
    /// s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or abs://ACCOUNT/CONTAINER/PREFIX. Credentials and
    /// settings come from the environment, as for the cloud's own tools. Default: the bucket of an
    /// earlier run.
    #[arg(value_name = "URL", value_parser = AddressParser)]
    url: Option<Address>,
    /// Encrypt to the private key in this file. If there is no such file, a new key is written to it.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Encrypt to this public key of age (repeatable). The recipients of earlier runs stay.
    #[arg(long, value_name = "KEY", value_parser = parse_recipient)]
    recipient: Vec<String>,
    /// How far back every moment stays restorable, such as 72h. Default: as before, or 24h.
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    window: Option<u64>,
    /// Name of the EtcdBackup.
    #[arg(long, default_value = "offsite")]
    name: String,
    /// Name of the Secret for the credentials and the drill's key. Default: as before, or
    /// etcd-backup.
    #[arg(long, value_name = "NAME")]
    secret: Option<String>,
    /// Store no credentials. The controller uses the identity of its pod or its node.
    #[arg(long, requires = "url")]
    workload_identity: bool,
    #[command(flatten)]
    bucket_ca: BucketCaFlag,
    /// Print the EtcdBackup for Git, and do not apply it. The key file, the Secret and
    /// the fields of the EtcdCluster are still written, unless you add --dry-run.
    #[arg(long)]
    manifests: bool,
    /// Run the checks and show the plan, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// How long to wait, in seconds or such as 10m. The backup continues after a timeout.
    #[arg(long, default_value_t = 1800, value_name = "DURATION", value_parser = parse_seconds)]
    timeout: u64,
}

impl Offsite {
    pub(crate) async fn run(self, session: &Session) -> Result<Verdict, KubectlError> {
        let existing = Existing::read(session, &self.name, self.secret.as_deref()).await?;
        let destination = Destination::choose(&self.request(), &existing)?;
        let keys = Keys::choose(self.recipient.clone(), self.key_file.as_deref(), &existing)?;
        if self.manifests && self.dry_run && keys.has_new_key() {
            return Err(Refusal::ManifestNeedsKeys.into());
        }
        let plan = Plan::new(&existing, &destination, &keys, self.window)?;
        let checked = checks::run(session, &existing, &destination, &plan).await?;
        let mut writes = plan.writes();
        for write in &writes {
            plan.try_write(session, *write).await?;
        }

        if self.manifests {
            writes.retain(|write| *write != Write::Backup);
        }
        if self.dry_run {
            return self.show_plan(&plan, &keys, &writes);
        }
        if let Some(file) = keys.write_new_file()? {
            errln!("Wrote a new private key to {}. {}", file.display(), instructions::key_advice());
        }
        let mut goal = Goal::new(&existing, &keys);
        for write in writes {
            if let Some(backup) = plan.write(session, write).await? {
                goal.start_from(&existing, &backup);
            }
            errln!("Wrote {}.", plan.describe(write));
        }
        if self.manifests {
            print(&plan.manifest()?);
            let again = repetition(&existing);
            errln!("Once that is applied, wait for its drill with: {again}");
            return Ok(Verdict::Healthy);
        }

        let outcome =
            follow::until_drilled(session, &goal, Duration::from_secs(self.timeout)).await;
        let instructions = Instructions { existing: &existing, checked: &checked, keys: &keys };
        Ok(report(outcome, &instructions))
    }

    fn request(&self) -> Request<'_> {
        let identity = if self.workload_identity {
            destination::Identity::Workload
        } else {
            destination::Identity::Stored
        };
        Request { url: self.url.as_ref(), ca_file: self.bucket_ca.file(), identity }
    }

    fn show_plan(
        &self,
        plan: &Plan<'_>,
        keys: &Keys,
        writes: &[Write],
    ) -> Result<Verdict, KubectlError> {
        if let Some(file) = keys.new_file() {
            errln!("Would write a new private key to {}.", file.display());
        }
        for write in writes {
            errln!("Would write {}.", plan.describe(*write));
        }
        if self.manifests {
            print(&plan.manifest()?);
        }
        errln!("Nothing was changed.");
        Ok(Verdict::Healthy)
    }
}

fn report(outcome: Option<Outcome>, instructions: &Instructions<'_>) -> Verdict {
    let again = repetition(instructions.existing);
    match outcome {
        Some(Outcome::Survives(answer)) => {
            say!("Survives the loss of all machines: {answer}\n\n{}", instructions.text());
            Verdict::Healthy
        }
        Some(Outcome::NeedsMore(answer)) => {
            say!("Survives the loss of all machines: {answer}\n\n{}", instructions.text());
            Verdict::Unhealthy
        }
        Some(Outcome::Failed(why)) => {
            errln!(
                "The backup does not work: {why}\nThe operator keeps trying. Correct the cause \
                     (see {OFFSITE}), and run: {again}"
            );
            Verdict::Unhealthy
        }
        None => {
            errln!("The backup is not proven yet, and continues. To wait again, run: {again}");
            Verdict::Progressing
        }
    }
}

/// The command that waits for the same backup, and changes no spec.
fn repetition(existing: &Existing) -> String {
    let namespace = existing.cluster.namespace().unwrap_or_default();
    let cluster = existing.cluster.name_any();
    format!("kubectl etcd offsite -n {namespace} --cluster {cluster} --name {}", existing.name)
}
