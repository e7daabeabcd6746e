//! Names the objects that `undelete` leaves out although the user may want them, each with the
//! command that brings it back. etcd does not record who has deleted an object, so only the user can
//! tell another part of the accident from a removal on purpose.

use std::collections::BTreeMap;

use etcd_operator_command::output::say;
use etcd_operator_undo::{Deletion, Resource};
use futures::{StreamExt as _, TryStreamExt as _};
use kube::Client;

use super::{CONCURRENT_READS, FEW};
use crate::past::resources::{discover, get};

/// The deletions that [`etcd_operator_undo::Selection`] mentions and does not choose.
#[derive(Default)]
pub(super) struct LeftOut {
    /// Deleted at about the same time as a named object.
    pub(super) related: Vec<Deletion>,
    /// Deleted from a named namespace shortly before the namespace itself.
    pub(super) earlier: Vec<Deletion>,
    /// Deleted with a named object, created again, and then deleted once more.
    pub(super) deleted_again: Vec<Deletion>,
}

impl LeftOut {
    /// The number of objects that the accident has taken, or may have. Unless it is 0, `undelete`
    /// exits with 3. `earlier` does not count, because those deletions were a separate event.
    pub(super) fn count_of_same_accident(&self) -> usize {
        self.related.len() + self.deleted_again.len()
    }

    /// Forgets the objects that exist again.
    pub(super) async fn still_missing(self, client: &Client) -> kube::Result<Self> {
        if self.count_of_same_accident() == 0 && self.earlier.is_empty() {
            return Ok(self);
        }
        let served = discover(client).await?;
        Ok(Self {
            related: missing(client, &served, self.related).await?,
            earlier: missing(client, &served, self.earlier).await?,
            deleted_again: missing(client, &served, self.deleted_again).await?,
        })
    }

    /// Prints the objects with their commands. `from_flag` is the user's `--from`, to repeat in those.
    pub(super) fn print(&self, from_flag: &str) {
        for (burst, deletions) in group_by(&self.related, |deletion| deletion.burst) {
            let Some(burst) = burst else { continue };
            say!("Deleted at the same time, and left out: {}", names(&deletions));
            say!(
                "  If none was deleted on purpose: kubectl etcd undelete --since {} --until {} -A{from_flag}",
                burst.first,
                burst.last
            );
        }
        let earlier = group_by(&self.earlier, |deletion| (deletion.burst, &deletion.key.namespace));
        for ((_, namespace), deletions) in earlier {
            let revisions = || deletions.iter().map(|deletion| deletion.listed_at());
            let Some((first, last)) = revisions().min().zip(revisions().max()) else { continue };
            say!("Deleted before its namespace, and left out: {}", names(&deletions));
            say!(
                "  If that was a mistake too: kubectl etcd undelete --since {first} --until {last} -n \
                 {namespace}{from_flag}"
            );
        }
        for Deletion { key, .. } in &self.deleted_again {
            say!("Deleted again later, and left out: {key}");
            say!(
                "  If that was a mistake too: kubectl etcd undelete {}{from_flag}",
                key.arguments()
            );
        }
    }
}

async fn missing(
    client: &Client,
    served: &[Resource],
    all: Vec<Deletion>,
) -> kube::Result<Vec<Deletion>> {
    let if_missing = async |deletion: Deletion| {
        let key = &deletion.key;
        let live = match served.iter().find(|resource| resource.has(key)) {
            Some(resource) => get(client, &resource.path_of(&key.namespace, &key.name)).await?,
            None => None,
        };
        Ok::<_, kube::Error>(live.is_none().then_some(deletion))
    };
    let reads = futures::stream::iter(all.into_iter().map(if_missing));
    let found: Vec<_> = reads.buffered(CONCURRENT_READS).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

fn group_by<'a, K: Ord>(
    all: &'a [Deletion],
    key: impl Fn(&'a Deletion) -> K,
) -> BTreeMap<K, Vec<&'a Deletion>> {
    let mut groups = BTreeMap::<K, Vec<_>>::new();
    for deletion in all {
        groups.entry(key(deletion)).or_default().push(deletion);
    }
    groups
}

fn names(deletions: &[&Deletion]) -> String {
    let mut names =
        Vec::from_iter(deletions.iter().take(FEW).map(|deletion| deletion.key.to_string()));
    if deletions.len() > FEW {
        names.push(format!("and {} more", deletions.len() - FEW));
    }
    names.join(", ")
}
