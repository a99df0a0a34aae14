//! Records the result of a check in the archive ([`LastCheck`]), so that `status` knows it without reading the metas.

pub use pitr_archive::inventory::LastCheck;
use pitr_buckets::json;
use pitr_format::object_name::LAST_PROOF;
use pitr_format::{Ts, ts};
use pitr_notation::time;
use pitr_storage::SharedStorage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Times in which changes are missing, earliest first. What is more is joined with the last one.
const HOLES: usize = 100;

/// What the last look at an archive found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastProof {
    /// The verb that looked.
    pub verb: String,
    /// When it did.
    pub at: time::Shown,
    /// Up to which moment of the log.
    pub until: time::Shown,
    /// `proven`, `unknown` or `gaps` (as `gaps` says it), `damaged`, or `restored` after a restore that was proved.
    pub outcome: String,
    /// Times in which changes of some keys are missing, earliest first. Empty after a loss: nobody knows when.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holes: Vec<Hole>,
}

/// A time in which changes of some keys are missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hole {
    /// Changes after this.
    pub from: time::Shown,
    /// Changes up to this.
    pub to: time::Shown,
}

impl From<(u64, u64)> for Hole {
    fn from((from, to): (u64, u64)) -> Self {
        Hole {
            from: time::show(Ts::new(from)),
            to: time::show(Ts::new(to)),
        }
    }
}

impl LastProof {
    /// Whether a part of the archive is missing or damaged.
    pub fn found_a_loss(&self) -> bool {
        LastCheck::is_loss(&self.outcome)
    }

    /// Presents a stored check.
    pub fn of(check: &LastCheck) -> Self {
        LastProof {
            verb: check.verb.clone(),
            at: time::show(Ts::new(check.at)),
            until: time::show(Ts::new(check.until)),
            outcome: check.outcome.clone(),
            holes: check.holes.iter().copied().map(Hole::from).collect(),
        }
    }
}

/// What a verb found that looked at an archive.
#[derive(Clone, Debug)]
pub struct Look<'a> {
    /// The verb.
    pub verb: &'a str,
    /// Up to which moment of the log.
    pub until: Ts,
    /// As in [`LastProof`].
    pub outcome: &'a str,
    /// When changes are missing; empty if not all such times are known.
    pub holes: Vec<(Ts, Ts)>,
}

impl Look<'_> {
    /// Returns the stored form, dated now.
    pub fn into_check(self) -> LastCheck {
        LastCheck {
            verb: self.verb.to_owned(),
            at: time::local_now().get(),
            until: self.until.get(),
            outcome: self.outcome.to_owned(),
            holes: joined(
                self.holes
                    .into_iter()
                    .map(|(from, to)| (from.get(), to.get())),
            ),
            ..LastCheck::default()
        }
    }
}

/// Records a check of a part of the archive, if the caller may write. Known losses stay, because they may be in another part.
pub async fn keep(archive: &SharedStorage, look: Look<'_>) {
    let before = match LastCheck::read(archive).await {
        Ok(before) => before.unwrap_or_default(),
        Err(error) => {
            return tracing::info!(%error, "the result is not saved, because the previous one cannot be read");
        }
    };
    if !LastCheck::is_loss(&before.outcome) {
        let new = look.into_check();
        let whole_until = Some(before.checked_until().get());
        let holes = joined(new.holes.into_iter().chain(before.holes));
        let check = LastCheck {
            verb: new.verb,
            at: new.at,
            until: new.until,
            outcome: new.outcome,
            holes,
            whole_until,
            ..before
        };
        replace(archive, &check).await;
    } else if LastCheck::is_loss(look.outcome) && !look.holes.is_empty() {
        let all = before.missing().into_iter().chain(look.holes);
        let holes = joined(all.map(|(from, to)| (from.get(), to.get())));
        replace(archive, &LastCheck { holes, ..before }).await;
    }
}

/// Records a check of the whole archive, if the caller may write. Returns whether it was recorded.
pub async fn replace(archive: &SharedStorage, check: &LastCheck) -> bool {
    json::write_result(archive, LAST_PROOF, check).await
}

/// Merges intervals that overlap, and all beyond [`HOLES`].
pub fn joined(holes: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let mut holes = ts::joined(holes);
    if holes.len() > HOLES {
        holes[HOLES - 1].1 = holes[holes.len() - 1].1;
        holes.truncate(HOLES);
    }
    holes
}

/// Removes a snapshot from those with a damaged file, because it was made again.
pub async fn forget_snapshot(archive: &SharedStorage, at: Ts) {
    if let Ok(Some(mut stored)) = LastCheck::read(archive).await
        && stored.damaged_snapshots.contains(&at.get())
    {
        stored.damaged_snapshots.retain(|other| *other != at.get());
        replace(archive, &stored).await;
    }
}

#[cfg(test)]
mod tests {
    use pitr_storage::StorageErrorKind;
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};

    use super::*;

    async fn kept(archive: &SharedStorage) -> Option<LastProof> {
        LastCheck::read(archive)
            .await
            .unwrap()
            .as_ref()
            .map(LastProof::of)
    }

    fn look<'a>(verb: &'a str, outcome: &'a str, holes: &[(u64, u64)]) -> Look<'a> {
        let holes = holes.iter();
        Look {
            verb,
            until: Ts::new(9),
            outcome,
            holes: holes
                .map(|(from, to)| (Ts::new(*from), Ts::new(*to)))
                .collect(),
        }
    }

    #[tokio::test]
    async fn the_last_result_is_found_again() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        assert_eq!(kept(&archive).await, None);
        keep(&archive, look("gaps", "proven", &[])).await;
        let holes = [(5, 6), (1, 3), (2, 4)];
        keep(&archive, look("verify data", "damaged", &holes)).await;
        let found = kept(&archive).await.unwrap();
        let shown = (&*found.verb, found.until.tso, &*found.outcome);
        assert_eq!(shown, ("verify data", 9, "damaged"));
        let holes = found.holes.iter().map(|hole| (hole.from.tso, hole.to.tso));
        assert_eq!(holes.collect::<Vec<_>>(), [(1, 4), (5, 6)]);
    }

    #[tokio::test]
    async fn only_a_look_at_the_whole_archive_takes_a_loss_back() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        keep(&archive, look("gaps", "gaps", &[(1, 3)])).await;
        for outcome in ["proven", "restored", "restored, but not proved"] {
            let part = look("restore point", outcome, &[]);
            keep(&archive, part).await;
            assert_eq!(kept(&archive).await.unwrap().outcome, "gaps");
        }
        replace(&archive, &look("gaps", "proven", &[(1, 3)]).into_check()).await;
        assert_eq!(kept(&archive).await.unwrap().outcome, "proven");
        // What a part lacks is known by its time, so that the next snapshot ends it.
        let part = look("gaps", "gaps", &[(5, 6)]);
        keep(&archive, part).await;
        let found = kept(&archive).await.unwrap();
        let holes = found.holes.iter().map(|hole| (hole.from.tso, hole.to.tso));
        assert_eq!(holes.collect::<Vec<_>>(), [(1, 3), (5, 6)]);
    }

    #[tokio::test]
    async fn a_known_loss_does_not_hide_a_later_one() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        for hole in [(1, 3), (15, 16)] {
            keep(&archive, look("restore", "gaps", &[hole])).await;
        }
        let check = LastCheck::read(&archive).await.unwrap().unwrap();
        assert_eq!(check.holes, [(1, 3), (15, 16)]);
    }

    #[tokio::test]
    async fn a_check_of_a_part_does_not_extend_the_checked_time() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        replace(&archive, &look("gaps", "proven", &[]).into_check()).await;
        for until in [20, 30].map(Ts::new) {
            keep(
                &archive,
                Look {
                    until,
                    ..look("restore point", "restored", &[])
                },
            )
            .await;
            let check = LastCheck::read(&archive).await.unwrap().unwrap();
            assert_eq!(
                (check.until, check.checked_until()),
                (until.get(), Ts::new(9))
            );
        }
    }

    #[tokio::test]
    async fn an_archive_that_does_not_answer_hides_no_loss() {
        let inner = pitr_storage::open_url("memory://").unwrap();
        keep(&inner, look("verify data", LastCheck::DAMAGED, &[])).await;
        let error = Fault::Error(When::Before, StorageErrorKind::Transient);
        let plan = FaultPlan::none().with(Rule::always(Call::Read, error));
        let archive: SharedStorage = FaultyStorage::new(inner.clone(), plan);
        assert!(LastCheck::read(&archive).await.is_err());
        keep(&archive, look("gaps", "proven", &[])).await;
        assert_eq!(kept(&inner).await.unwrap().outcome, LastCheck::DAMAGED);
    }
}
