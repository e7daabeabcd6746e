//! Writes the plain snapshot of a moment, from the first chain that turns out to be intact.
//!
//! If there is none, no other moment is returned in its place. The error names the newest moment that
//! can be restored, which is found by trying.

use std::path::Path;

use jiff::tz::TimeZone;

use super::catalog::Catalog;
use super::chain::{Chain, Extracted, Folded};
use super::ends::End;
use super::fold::FoldError;
use super::legacy::late_snapshot::check_late_snapshot;
use super::moment::Moment;
use super::window::Window;
use crate::error::{Error, FailureReason};
use crate::plain::UnpackError;
use crate::space::DiskReserve;
use crate::store::Store;

/// How often the store is listed, if a recorder merges the segments that are being read.
pub(super) const ATTEMPTS: u32 = 3;

/// Writes the snapshot of a moment to the new file `out`. `zone` is for the times in errors.
///
/// # Errors
/// When the moment is in no window, a segment is damaged, no snapshot is usable, or space runs out.
pub async fn extract(
    store: &Store,
    moment: Moment,
    zone: &TimeZone,
    out: &Path,
    space: &DiskReserve,
) -> Result<Extracted, Error> {
    let work = &Extraction::new(store, out, space)?;
    match despite_merges(|| work.fold_moment(moment, zone)).await {
        Ok(folded) => Ok(folded.keep(out)?),
        Err(Error::Damaged(why)) => Err(Error::Damaged(format!("{why}. {}", work.advice().await))),
        Err(error) => Err(error),
    }
}

/// Like [`extract`], for the end of a window, whatever else the store has or lacks.
///
/// # Errors
/// When a segment is damaged, no snapshot is usable, or space runs out.
pub async fn extract_end(
    store: &Store,
    end: &End,
    out: &Path,
    space: &DiskReserve,
) -> Result<Extracted, Error> {
    let work = &Extraction::new(store, out, space)?;
    let folded = despite_merges(|| async move {
        work.fold_around_damage(
            Catalog::of(store).await?,
            &end.window,
            Moment::Revision(end.revision),
        )
        .await
    });
    Ok(folded.await?.keep(out)?)
}

impl Catalog {
    /// Like [`extract_end`], but it lists the store again only if a file is damaged or gone.
    ///
    /// # Errors
    /// As for [`extract_end`].
    pub async fn extract_end(
        &self,
        store: &Store,
        end: &End,
        out: &Path,
        space: &DiskReserve,
    ) -> Result<Extracted, Error> {
        match Extraction::new(store, out, space)?.fold_first(self.chains_to_end(end)).await {
            Ok(folded) => Ok(folded.keep(out)?),
            Err(_) => extract_end(store, end, out, space).await,
        }
    }
}

/// Like [`extract_end`], but if that end is damaged, it takes the last intact revision of its window.
///
/// # Errors
/// When nothing of the window is intact, or space runs out.
pub async fn extract_intact(
    store: &Store,
    end: &End,
    out: &Path,
    space: &DiskReserve,
) -> Result<Extracted, Error> {
    let damage = match extract_end(store, end, out, space).await {
        Err(damage @ Error::Damaged(_)) => damage,
        result => return result,
    };
    let mut catalog = Catalog::of(store).await?;
    catalog.drop_damaged(store).await?;
    let is_inside =
        |intact: &End| intact.window.tag == end.window.tag && end.window.has(intact.revision);
    let intact = catalog.ends().into_iter().find(is_inside).ok_or(damage)?;
    let extracted = extract_end(store, &intact, out, space).await?;
    Ok(Extracted { intact_end: Some(intact), ..extracted })
}

/// Repeats work that starts with a listing, if an object has disappeared since.
///
/// # Errors
/// Those of the last attempt.
pub async fn despite_merges<T, F: Future<Output = Result<T, Error>>>(
    work: impl Fn() -> F,
) -> Result<T, Error> {
    for _ in 1..ATTEMPTS {
        match work().await {
            Err(Error::Store { reason: FailureReason::StoreMissing, .. }) => {}
            result => return result,
        }
    }
    work().await
}

/// Where snapshots are folded from and to.
pub(super) struct Extraction<'a> {
    store: &'a Store,
    out: &'a Path,
    space: &'a DiskReserve,
}

impl<'a> Extraction<'a> {
    pub(super) fn new(
        store: &'a Store,
        out: &'a Path,
        space: &'a DiskReserve,
    ) -> Result<Self, Error> {
        if out.exists() {
            return Err(Error::Config(UnpackError::OutputExists(out.to_owned()).to_string()));
        }
        Ok(Self { store, out, space })
    }

    pub(super) async fn fold_moment(
        &self,
        moment: Moment,
        zone: &TimeZone,
    ) -> Result<Folded, Error> {
        let catalog = Catalog::of(self.store).await?;
        if moment == Moment::Latest {
            // This comes first, because a caller may go on without what is damaged.
            catalog.check_latest(zone)?;
            if let Some(why) = catalog.lost_end() {
                return Err(Error::Damaged(why));
            }
        }
        let window = catalog.window_of(moment, zone)?;
        if moment == Moment::Latest {
            check_late_snapshot(self.store, &catalog, &window, self.out, self.space).await?;
        }
        self.fold_around_damage(catalog, &window, moment).await
    }

    /// Folds a moment of this window, and looks for a way around any damaged file.
    async fn fold_around_damage(
        &self,
        mut catalog: Catalog,
        window: &Window,
        moment: Moment,
    ) -> Result<Folded, Error> {
        let why = match self.fold_first(catalog.chains_in(window, moment)).await {
            Err(Error::Damaged(why)) => why,
            result => return result,
        };
        catalog.drop_damaged(self.store).await?;
        let mut detours = catalog.detours(window, moment);
        let of_other_writers = catalog.chains_of_other_writers(window, moment).into_iter();
        detours.extend(of_other_writers.filter(|chain| chain.can_be_decrypted(self.store)));
        match self.fold_first(detours).await {
            Ok(mut folded) => {
                folded.extracted.skipped = vec![why];
                Ok(folded)
            }
            Err(Error::Damaged(_)) => Err(Error::Damaged(why)),
            Err(error) => Err(error),
        }
    }

    /// Folds the first chain whose snapshot is usable.
    async fn fold_first(&self, chains: Vec<Chain>) -> Result<Folded, Error> {
        let mut skipped = Vec::new();
        for chain in chains {
            let folded =
                async { chain.stage(self.store, self.out, self.space).await?.folded().await };
            match folded.await {
                Ok(mut folded) => {
                    folded.extracted.skipped = skipped;
                    return Ok(folded);
                }
                Err(FoldError::Base(why)) => {
                    skipped.push(format!("{} {why}", chain.snapshot.name.data()))
                }
                Err(FoldError::Other(error)) => return Err(error),
            }
        }
        Err(Error::Damaged(format!("no snapshot leads to that moment: {}", skipped.join("; "))))
    }

    /// A sentence that names what can be restored instead.
    pub(super) async fn advice(&self) -> String {
        match despite_merges(|| self.newest_restorable()).await {
            Ok(Some(moment)) => {
                format!("For the last moment that can be restored, pass {}", moment.flag())
            }
            Ok(None) => match &self.store.history {
                Some(chosen) => format!(
                    "No window of the history {chosen} can be restored; use another backup. If \
                     `snapshot list` shows another history here, you can try that history, but \
                     that history has other data"
                ),
                None => "No window here can be restored; use another backup, or a history that \
                         `snapshot list` names"
                    .into(),
            },
            Err(error) => format!("No other moment could be tried: {error}"),
        }
    }

    async fn newest_restorable(&self) -> Result<Option<Moment>, Error> {
        let zone = &TimeZone::UTC;
        let listed = Catalog::of(self.store).await?;
        let mut intact = Catalog::of(self.store).await?;
        intact.drop_damaged(self.store).await?;
        for window in intact.windows().into_iter().rev() {
            let mut moments = vec![Moment::Revision(window.last), Moment::Time(window.until)];
            // If the window has two histories, they meet where a recorder has resumed.
            let resumed = intact.resumptions(&window.tag, window.first..window.last);
            moments.extend(resumed.last().map(|segment| Moment::Revision(segment.after)));
            moments.push(Moment::Revision(window.first));
            moments.retain(|moment| {
                listed.window_of(*moment, zone).is_ok_and(|found| found.tag == window.tag)
            });
            for moment in moments {
                match self.fold_moment(moment, zone).await {
                    Ok(_) => return Ok(Some(moment)),
                    Err(Error::Damaged(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(None)
    }
}
