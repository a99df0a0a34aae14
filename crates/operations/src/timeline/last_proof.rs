//! `tikv-pitr/last-proof.json`: what the last look at an archive found, so that a status can show when somebody last made
//! sure that a restore would work.
//!
//! ```json
//! {"verb":"gaps","at":470630700887572481,"until":470630700887500000,"outcome":"gaps",
//!  "holes":[[470630700887000000,470630700887100000]]}
//! ```
//!
//! `gaps` reads metadata only, so it cannot take back what `verify data` found in records and snapshots.
//! `damaged_snapshots` and `damaged_time` keep that.

use pitr_format::Ts;
use pitr_format::object_name::LAST_PROOF;
use pitr_storage::{SharedStorage, StorageError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Timeline;
use crate::foundation::json;
use crate::time;

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    verb: String,
    at: u64,
    until: u64,
    outcome: String,
    #[serde(default)]
    holes: Vec<(u64, u64)>,
    /// Snapshots with a damaged file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    damaged_snapshots: Vec<u64>,
    /// Records that were committed in this time are damaged, by `verify data`. A later snapshot makes up for them. One of the
    /// holes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    damaged_time: Option<(u64, u64)>,
}

const DAMAGED: &str = "damaged";

fn is_loss(outcome: &str) -> bool {
    ["gaps", DAMAGED].contains(&outcome)
}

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

/// What is said of a check that found a loss.
pub const LOSS: &str = "The last check found that a part of the archive is missing or damaged.";

impl LastProof {
    /// Whether a part of the archive is missing or damaged.
    pub fn found_a_loss(&self) -> bool {
        is_loss(&self.outcome)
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
    /// Whether it looked at all that there is.
    pub is_whole: bool,
}

/// What a look found out about the bytes of records and of snapshots.
#[derive(Clone, Debug)]
pub enum ContentCheck {
    /// It read metadata only.
    NotDone {
        /// Begin of the log.
        log_begin: Ts,
        /// The newest snapshot with which a restore can begin.
        newest_snapshot: Option<Ts>,
    },
    /// It compared all of them with their digests.
    Done {
        /// Snapshots with a damaged file.
        damaged_snapshots: Vec<Ts>,
    },
}

/// [`keep`] for a look at the whole archive.
pub async fn keep_whole(archive: &SharedStorage, look: Look<'_>, content: ContentCheck) {
    let mut stored = Stored::of(look);
    match content {
        ContentCheck::Done { damaged_snapshots } => {
            stored.damaged_snapshots = damaged_snapshots.into_iter().map(Ts::get).collect();
        }
        ContentCheck::NotDone {
            log_begin,
            newest_snapshot,
        } => {
            let before = match json::read_result::<Stored>(archive, LAST_PROOF).await {
                Ok(before) => before,
                Err(error) => return log_unknown(&error),
            };
            if let Some(before) = before {
                let is_damaged = before.outcome == DAMAGED;
                let damaged = is_damaged
                    .then_some((log_begin.get(), before.until))
                    .or(before.damaged_time);
                if damaged.is_some_and(|(_, until)| newest_snapshot.map(Ts::get) < Some(until)) {
                    // Restores still need the damaged records.
                    return;
                }
                stored.damaged_time = damaged;
                stored.holes = joined(stored.holes.into_iter().chain(damaged));
                stored.damaged_snapshots = before.damaged_snapshots;
            }
        }
    }
    json::write_result(archive, LAST_PROOF, &stored).await;
}

/// Leaves a result in the archive, where the caller may write. A loss stays known until a look at the whole archive finds
/// none: who read a part of it cannot say that nothing is missing elsewhere.
pub async fn keep(archive: &SharedStorage, look: Look<'_>) {
    let is_whole = look.is_whole;
    let mut stored = Stored::of(look);
    if !is_whole {
        match json::read_result::<Stored>(archive, LAST_PROOF).await {
            Ok(Some(before)) if is_loss(&before.outcome) => return,
            Ok(Some(before)) => {
                stored.holes = joined(stored.holes.into_iter().chain(before.holes));
                stored.damaged_snapshots = before.damaged_snapshots;
                stored.damaged_time = before.damaged_time;
            }
            Ok(None) => {}
            Err(error) => return log_unknown(&error),
        }
    }
    json::write_result(archive, LAST_PROOF, &stored).await;
}

impl Stored {
    fn of(look: Look<'_>) -> Self {
        let holes = look.holes.into_iter();
        Stored {
            verb: look.verb.to_owned(),
            at: time::local_now().get(),
            until: look.until.get(),
            outcome: look.outcome.to_owned(),
            holes: joined(holes.map(|(from, to)| (from.get(), to.get()))),
            ..Stored::default()
        }
    }
}

fn log_unknown(error: &StorageError) {
    tracing::info!(%error, "the result is not saved, because the previous one cannot be read");
}

/// Times that overlap are one.
pub(crate) fn joined(holes: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let mut holes: Vec<_> = holes.collect();
    holes.sort_unstable();
    let mut found: Vec<(u64, u64)> = Vec::new();
    for (from, to) in holes {
        let is_full = found.len() == HOLES;
        match found.last_mut() {
            Some(last) if from <= last.1 || is_full => last.1 = last.1.max(to),
            _ => found.push((from, to)),
        }
    }
    found
}

/// The last result, and what only `verify data` can find.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LastCheck {
    /// The last result; `None` if there is none, or if it cannot be read.
    pub proof: Option<LastProof>,
    /// Snapshots with a damaged file.
    pub damaged_snapshots: Vec<Ts>,
    /// When the records were committed that may be damaged: after the first and up to the second moment.
    pub damaged_time: Option<(Ts, Ts)>,
}

/// Removes a snapshot from those with a damaged file, because it was made again.
pub(crate) async fn forget_snapshot(archive: &SharedStorage, at: Ts) {
    if let Ok(Some(mut stored)) = json::read_result::<Stored>(archive, LAST_PROOF).await
        && stored.damaged_snapshots.contains(&at.get())
    {
        stored.damaged_snapshots.retain(|other| *other != at.get());
        json::write_result(archive, LAST_PROOF, &stored).await;
    }
}

/// Reads what the last checks found.
pub async fn read(timeline: &Timeline) -> Result<LastCheck, StorageError> {
    // The catalog knows damaged records also if this object was lost, or replaced by an older one.
    let known = timeline
        .known_damage()
        .into_iter()
        .map(|damage| damage.log_until.get());
    let damaged_until = known.max().filter(|until| *until > 0);
    let stored = json::read_result::<Stored>(timeline.storage(), LAST_PROOF).await?;
    let stored = match (stored, damaged_until) {
        (Some(stored), _) if stored.outcome == DAMAGED || stored.damaged_time.is_some() => stored,
        (stored, Some(until)) => {
            let mut stored = stored.unwrap_or_else(|| Stored {
                verb: "verify data".to_owned(),
                at: until,
                until,
                outcome: DAMAGED.to_owned(),
                ..Stored::default()
            });
            stored.damaged_time = Some((0, until));
            stored.holes = joined(stored.holes.into_iter().chain([(0, until)]));
            stored
        }
        (Some(stored), None) => stored,
        (None, None) => return Ok(LastCheck::default()),
    };
    let is_damaged = stored.outcome == DAMAGED;
    let damaged_time = stored
        .damaged_time
        .or(is_damaged.then_some((0, stored.until)));
    Ok(LastCheck {
        damaged_time: damaged_time.map(|(after, up_to)| (Ts::new(after), Ts::new(up_to))),
        proof: Some(LastProof {
            verb: stored.verb,
            at: time::show(Ts::new(stored.at)),
            until: time::show(Ts::new(stored.until)),
            outcome: stored.outcome,
            holes: stored.holes.into_iter().map(Hole::from).collect(),
        }),
        damaged_snapshots: stored.damaged_snapshots.into_iter().map(Ts::new).collect(),
    })
}

#[cfg(test)]
mod tests {
    use pitr_storage::StorageErrorKind;
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};

    use super::*;

    async fn last_check(archive: &SharedStorage) -> Result<LastCheck, crate::failure::Failure> {
        Ok(read(&Timeline::open(archive.clone(), Default::default()).await?).await?)
    }

    async fn kept(archive: &SharedStorage) -> Option<LastProof> {
        last_check(archive).await.unwrap().proof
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
            is_whole: true,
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
            let part = Look {
                is_whole: false,
                ..look("restore point", outcome, &[])
            };
            keep(&archive, part).await;
            assert_eq!(kept(&archive).await.unwrap().outcome, "gaps");
        }
        keep(&archive, look("gaps", "proven", &[(1, 3)])).await;
        assert_eq!(kept(&archive).await.unwrap().outcome, "proven");
        // What a part lacks is known by its time, so that the next snapshot ends it.
        let part = Look {
            is_whole: false,
            ..look("gaps", "gaps", &[(5, 6)])
        };
        keep(&archive, part).await;
        let found = kept(&archive).await.unwrap();
        let holes = found.holes.iter().map(|hole| (hole.from.tso, hole.to.tso));
        assert_eq!(holes.collect::<Vec<_>>(), [(1, 3), (5, 6)]);
    }

    #[tokio::test]
    async fn an_archive_that_does_not_answer_hides_no_loss() {
        let inner = pitr_storage::open_url("memory://").unwrap();
        keep(&inner, look("verify data", DAMAGED, &[])).await;
        let error = Fault::Error(When::Before, StorageErrorKind::Transient);
        let plan = FaultPlan::none().with(Rule::always(Call::Read, error));
        let archive: SharedStorage = FaultyStorage::new(inner.clone(), plan);
        assert!(last_check(&archive).await.is_err());
        let content = ContentCheck::NotDone {
            log_begin: Ts::new(1),
            newest_snapshot: None,
        };
        keep_whole(&archive, look("gaps", "proven", &[]), content).await;
        assert_eq!(kept(&inner).await.unwrap().outcome, DAMAGED);
    }

    #[tokio::test]
    async fn only_who_reads_records_takes_back_what_is_damaged_in_them() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        let reads = |damaged: &[u64]| ContentCheck::Done {
            damaged_snapshots: damaged.iter().copied().map(Ts::new).collect(),
        };
        let reads_metadata = |newest_snapshot: Option<u64>| ContentCheck::NotDone {
            log_begin: Ts::new(1),
            newest_snapshot: newest_snapshot.map(Ts::new),
        };
        let outcome = async || kept(&archive).await.unwrap().outcome;
        keep_whole(&archive, look("verify data", DAMAGED, &[]), reads(&[3])).await;
        for older in [None, Some(8)] {
            keep_whole(&archive, look("gaps", "proven", &[]), reads_metadata(older)).await;
            assert_eq!(outcome().await, DAMAGED);
        }
        // A later snapshot ends the damage, and it stays known that there is some before.
        for _ in 0..2 {
            let later = reads_metadata(Some(10));
            keep_whole(&archive, look("gaps", "proven", &[]), later).await;
            let found = last_check(&archive).await.unwrap();
            let proof = found.proof.unwrap();
            assert_eq!(proof.outcome, "proven");
            let times = proof.holes.iter().map(|hole| (hole.from.tso, hole.to.tso));
            assert_eq!(times.collect::<Vec<_>>(), [(1, 9)]);
            assert_eq!(found.damaged_snapshots, [Ts::new(3)]);
        }
        keep_whole(&archive, look("verify data", "proven", &[]), reads(&[])).await;
        let found = last_check(&archive).await.unwrap();
        assert_eq!(found.proof.unwrap().holes, []);
        assert_eq!(found.damaged_snapshots, []);
    }
}
