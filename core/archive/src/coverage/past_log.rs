//! What is missing although every meta is there: keys that restores brought into the cluster past its log, and records that
//! other tools took out of it.

use bytes::Bytes;
use pitr_env::Clock;
use pitr_format::catalog::{CATALOG_DIR, Catalog};
use pitr_format::ingested::Ingested;
use pitr_format::migration::{Compaction, Moved};
use pitr_format::{EncodedRange, Ts};
use pitr_storage::Storage;

use super::map::Stretch;
use crate::catalog;
use crate::damage::Damage;
use crate::migrations::{Migrations, uncovered_tables};
use crate::open::{Archive, ArchiveError};

/// Losses of a log that is whole by its metas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PastLog {
    /// What restores put into the cluster past its log, ours and BR's, in the order of time.
    pub ingested: Vec<Ingested>,
    /// Records that other tools took out of the log and that cannot be found, or that a copy missed, with the object that describes it.
    pub moved: Vec<(String, Moved)>,
    /// Parts of the log that only the tables of a compaction may have.
    pub compactions: Vec<Compaction>,
    /// Notes that cannot be read: anything may be missing.
    pub damage: Vec<Damage>,
}

impl PastLog {
    /// Reads all notes of an archive.
    pub async fn read(storage: &dyn Storage, clock: &dyn Clock) -> Result<PastLog, ArchiveError> {
        let recorded = catalog::read(storage, clock).await?.catalog;
        PastLog::read_with(storage, clock, &recorded).await
    }

    /// [`PastLog::read`] for an archive whose catalog is read already.
    pub async fn of(archive: &Archive) -> Result<PastLog, ArchiveError> {
        let (storage, clock) = (archive.storage().as_ref(), archive.env().clock.as_ref());
        PastLog::read_with(storage, clock, archive.catalog()).await
    }

    async fn read_with(
        storage: &dyn Storage,
        clock: &dyn Clock,
        recorded: &Catalog,
    ) -> Result<PastLog, ArchiveError> {
        let (migrations, lists) = tokio::try_join!(
            Migrations::read(storage, clock),
            uncovered_tables(storage, clock),
        )?;
        let mut ingested = recorded.gaps.clone();
        let mut by_br = migrations.ingested(storage, clock).await?;
        // A coordinator writes a note of its own for a run of BR that did not record its end.
        by_br.retain(|note| ingested.iter().all(|ours| ours.restore != note.restore));
        for note in by_br.iter_mut().filter(|note| note.end.is_none()) {
            note.end = end_of_work(&ingested, note.begin);
        }
        ingested.extend(by_br.into_iter().chain(lists.0));
        ingested.sort_by_key(|note| note.begin);
        let missed = recorded
            .copy
            .iter()
            .flat_map(|copy| &copy.missed)
            .map(|(from, to)| {
                (
                    CATALOG_DIR.to_owned(),
                    Moved {
                        from: Ts::new(*from),
                        to: Ts::new(*to),
                    },
                )
            });
        Ok(PastLog {
            ingested,
            moved: migrations.moved.into_iter().chain(missed).collect(),
            compactions: migrations.compactions,
            damage: [migrations.unread, lists.1].concat(),
        })
    }

    /// The keys and times after `from` of which the log lacks records, whether it covers the keys or not.
    pub fn stretches(&self, from: Ts) -> Vec<Stretch> {
        let notes = self
            .ingested
            .iter()
            .enumerate()
            .filter(|(at, note)| !self.is_repeated(*at, note));
        let ingested = notes.flat_map(|(_, note)| {
            let (begin, to) = (note.begin.max(from), end_of(note));
            let ranges = EncodedRange::of_user_keys(&note.ranges).into_iter();
            ranges.map(move |range| Stretch {
                range,
                from: begin,
                to,
            })
        });
        let moved = self.moved.iter().map(|(_, moved)| Stretch {
            range: EncodedRange::ALL,
            from: moved.from.max(from),
            to: moved.to,
        });
        let mut stretches: Vec<_> = ingested.chain(moved).collect();
        stretches.retain(|stretch| stretch.from < stretch.to);
        stretches
    }

    /// Whether another note covers this one: BR notes its restores, and so does our coordinator.
    fn is_repeated(&self, at: usize, note: &Ingested) -> bool {
        let mut others = self.ingested.iter().enumerate();
        others.any(|(other_at, other)| {
            // Of two equal notes the first one counts.
            other_at != at && covers(other, note) && (other_at < at || !covers(note, other))
        })
    }
}

fn end_of(note: &Ingested) -> Ts {
    note.end.unwrap_or(Ts::MAX)
}

/// When the last tool had ended that was at work at this moment, by the notes of the coordinator; `None` if one has not, or if
/// nothing was noted.
fn end_of_work(notes: &[Ingested], at: Ts) -> Option<Ts> {
    let ends = notes.iter().filter(|note| note.begin <= at).map(end_of);
    let last = ends.filter(|end| at <= *end).max();
    last.filter(|end| *end < Ts::MAX)
}

/// Whether a note has all keys and all of the time of another one.
fn covers(note: &Ingested, other: &Ingested) -> bool {
    let has_keys = |(start, end): &(Bytes, Bytes)| {
        let mut ranges = note.ranges.iter();
        ranges.any(|range| {
            let reaches_end = range.1.is_empty() || (!end.is_empty() && *end <= range.1);
            range.0 <= *start && reaches_end
        })
    };
    note.begin <= other.begin && end_of(other) <= end_of(note) && other.ranges.iter().all(has_keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(restore: &str, begin: u64, end: Option<u64>, keys: [&'static str; 2]) -> Ingested {
        Ingested {
            begin: Ts::new(begin),
            end: end.map(Ts::new),
            ranges: vec![(keys[0].into(), keys[1].into())],
            restore: restore.to_owned(),
        }
    }

    #[test]
    fn an_interrupted_run_ends_when_the_coordinator_noted_its_end() {
        let noted = |end| note("restore-5f0c", 10, end, ["t", "u"]);
        assert_eq!(
            end_of_work(&[noted(Some(30))], Ts::new(20)),
            Some(Ts::new(30))
        );
        // It may be of the tool that is still at work.
        assert_eq!(
            end_of_work(&[noted(Some(30)), noted(None)], Ts::new(20)),
            None
        );
        assert_eq!(end_of_work(&[noted(Some(30))], Ts::new(40)), None);
    }

    #[test]
    fn a_restore_with_two_notes_is_one_gap() {
        let times = |ingested: Vec<Ingested>| {
            let past_log = PastLog {
                ingested,
                ..PastLog::default()
            };
            let stretches = past_log.stretches(Ts::new(5)).into_iter();
            let times = stretches.map(|stretch| (stretch.from.get(), stretch.to.get()));
            times.collect::<Vec<_>>()
        };
        let of_coordinator = note("restore-5f0c", 10, Some(30), ["t", "u"]);
        let of_br = note("backup-14", 20, Some(25), ["t1", "t2"]);
        assert_eq!(
            times(vec![of_coordinator.clone(), of_br.clone()]),
            [(10, 30)]
        );
        assert_eq!(times(vec![of_br.clone(), of_br.clone()]), [(20, 25)]);
        // One that has not ended is not covered.
        let open = Ingested { end: None, ..of_br };
        assert_eq!(
            times(vec![of_coordinator, open]),
            [(10, 30), (20, u64::MAX)]
        );
    }
}
