//! Creates, names and verifies [long-term states](pitr_catalog::states). Retention decides which of them exist.
//!
//! ```text
//! create
//! ├─ LogSource::open     the newest snapshot and the log since then, exact or refused
//! ├─ SnapshotReader   reads the nearest state, so that only intact files are shared
//! ├─ files::write     compares the records with those files, and writes the rest
//! ├─ SnapshotReader   reads the new files back
//! └─ Index::commit    only now is it a state
//! ```

mod creation;
mod files;
mod labels;

use std::path::Path;
use std::time::Duration;

use pitr_archive::{Archive, Damage};
use pitr_catalog::states::{Index, State, losses, record_updates, store};
use pitr_catalog::{Timeline, When};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;

pub use self::creation::create;
pub use self::labels::NewState;
use pitr_checks::snapshots::SnapshotReader;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Scheduled verification reads each state at least this often.
pub const VERIFY_PERIOD: Duration = Duration::from_millis(30 * DAY_MS);
/// The age at which it begins, which leaves time for reading and for retries.
const DUE_AFTER_MS: u64 = 28 * DAY_MS;

/// Removes a name. Returns false if no state has it. The next truncation deletes a state that nothing else retains.
pub async fn release(archive: &Archive, name: &str) -> Result<bool, Failure> {
    let storage = archive.storage();
    let before = store::read(storage).await?;
    if !before.states.iter().any(|it| labels::has_name(it, name)) {
        return losses::release(archive, &before, name).await;
    }

    let remove = |index: &mut Index| {
        for state in &mut index.states {
            state.names.retain(|known| known.name != name);
        }
        Ok(())
    };
    let after = store::update(storage, remove).await?;
    record_updates::update_all(archive, &after).await;
    Ok(true)
}

/// Whether [`verify_due`] has anything to read.
pub fn is_verification_due(index: &Index, now: Ts) -> bool {
    !due(index, now).is_empty()
}

/// Reads all states if any is due, each file once. Otherwise it reads only the damaged ones, once a day, to notice a repair. Records the
/// result in the index, and returns the damaged objects.
pub async fn verify_due(
    timeline: &Timeline,
    temp_dir: &Path,
    now: Ts,
) -> Result<Vec<Damage>, Failure> {
    let due = due(&store::read(timeline.storage()).await?, now);
    let (overdue, mut others): (Vec<_>, Vec<_>) =
        due.into_iter().partition(|it| is_overdue(it, now));
    let mut reader = SnapshotReader::new(timeline.archive().env(), temp_dir);
    // A state in an archive tier stays overdue, and must not cause a full round at every check.
    if Box::pin(reader.read_states(timeline, &overdue))
        .await?
        .is_empty()
    {
        others.retain(|state| needs_recheck(state, now));
    }
    let found = verify_with(reader, timeline, &others, now).await?;
    record_updates::update_all(timeline.archive(), &store::read(timeline.storage()).await?).await;
    Ok(found)
}

/// Reads some states, records the result if the archive can be written, and returns the damaged objects.
pub async fn verify(
    timeline: &Timeline,
    states: &[State],
    temp_dir: &Path,
    now: Ts,
) -> Result<Vec<Damage>, Failure> {
    let reader = SnapshotReader::new(timeline.archive().env(), temp_dir);
    verify_with(reader, timeline, states, now).await
}

async fn verify_with(
    mut reader: SnapshotReader<'_>,
    timeline: &Timeline,
    states: &[State],
    now: Ts,
) -> Result<Vec<Damage>, Failure> {
    Box::pin(reader.read_states(timeline, states)).await?;
    if let Err(failure) = Box::pin(reader.record(timeline, now)).await {
        tracing::warn!(reason = failure.one_line(), "the result is not recorded");
    }
    Ok(reader.damage.into_iter().collect())
}

/// Fails if a time has a damaged state that a restore would not read, because the log still has that time.
pub async fn verify_in_log(
    timeline: &Timeline,
    when: &When,
    is_named: bool,
    temp_dir: &Path,
) -> Result<(), Failure> {
    let known = timeline.archive().catalog().long_term.as_ref();
    if let Some(at) = when.fixed().filter(|at| *at >= timeline.info().log_min())
        && (is_named || known.is_some_and(|known| known.times.contains(&at.get())))
        && let Some(state) = pitr_catalog::states::find(timeline, when).await?
        && let Some(damage) = verify(timeline, &[state], temp_dir, time::local_now())
            .await?
            .pop()
    {
        let what = format!(
            "the long-term state of this time is damaged: {}",
            damage.what
        );
        let exact = time::argument(at);
        return Err(Failure::new(Code::ArchiveDamaged, what)
            .at(format!("{} in {}", damage.object, timeline.info().uri))
            .of_object(&damage.object)
            .effect("restores depend on the log, which still has this time")
            .action(advice![
                "create the state again with ",
                command!["keep", "NAME", "--only", "--at {exact}", Archive]
            ]));
    }
    Ok(())
}

/// All states are read together, because they share most of their files.
fn due(index: &Index, now: Ts) -> Vec<State> {
    let is_any_due = index.states.iter().any(|state| is_overdue(state, now));
    let mut states = index.states.clone();
    states.retain(|state| is_any_due || needs_recheck(state, now));
    states
}

/// A time in the future comes from a wrong clock, and must not postpone the verification.
fn is_overdue(state: &State, now: Ts) -> bool {
    let (verified, now) = (state.verified.physical_ms(), now.physical_ms());
    now >= verified + DUE_AFTER_MS || verified > now + HOUR_MS
}

fn needs_recheck(state: &State, now: Ts) -> bool {
    state.damage.is_some() && now.physical_ms() >= state.verified.physical_ms() + DAY_MS
}

#[cfg(test)]
mod tests {
    use pitr_catalog::snapshot_folders::list_path;
    use pitr_catalog::states::{Name, STATE_RECORD, StateDamage, new_folder};
    use uuid::Uuid;

    use super::*;
    use crate::fixture;

    fn day(number: u64) -> Ts {
        Ts::compose(number * DAY_MS, 0)
    }

    /// An archive with one named state, whose objects are missing.
    async fn archive_with_a_lost_state() -> (Timeline, State) {
        let storage = fixture::log(day(1), true, Default::default()).await;
        let state = State {
            at: day(2),
            folder: new_folder(day(2), Uuid::nil()),
            names: vec![Name {
                name: "audit".to_owned(),
                expires: None,
            }],
            ..State::default()
        };
        let add = |index: &mut Index| {
            index.states = vec![state.clone()];
            Ok(())
        };
        store::update(&storage, add).await.unwrap();
        (fixture::open(&storage).await, state)
    }

    #[test]
    fn all_states_are_due_together_and_a_damaged_one_daily() {
        let verified_on = |number| State {
            verified: day(number),
            ..State::default()
        };
        let mut index = Index {
            states: vec![verified_on(100), verified_on(110)],
            ..Index::default()
        };
        assert!(!is_verification_due(&index, day(127)));
        assert_eq!(due(&index, day(128)), index.states);
        assert_eq!(due(&index, day(109)), index.states);

        index.states[1].damage = Some(StateDamage {
            object: "file".to_owned(),
            what: "missing".to_owned(),
        });
        assert!(!is_verification_due(&index, day(110)));
        assert_eq!(due(&index, day(111)), &index.states[1..]);
    }

    #[tokio::test]
    async fn a_lost_file_list_is_reported_and_recorded() {
        let (timeline, state) = archive_with_a_lost_state().await;
        let dir = tempfile::tempdir().unwrap();
        let damage = verify_due(&timeline, dir.path(), day(30)).await.unwrap();
        let objects: Vec<_> = damage.into_iter().map(|it| it.object).collect();
        assert_eq!(objects, [list_path(&state.folder)]);

        let index = store::read(timeline.storage()).await.unwrap();
        assert!(!index.states[0].is_sound());
        assert_eq!(index.states[0].verified, day(30));
    }

    #[tokio::test]
    async fn a_released_name_is_removed_from_the_record_too() {
        let (timeline, state) = archive_with_a_lost_state().await;
        assert_eq!(release(timeline.archive(), "audit").await, Ok(true));
        assert_eq!(release(timeline.archive(), "audit").await, Ok(false));

        let path = format!("{}{STATE_RECORD}", state.folder);
        let bytes = timeline.storage().get(&path).await.unwrap();
        let record: State = store::decode(&path, &bytes).unwrap().unwrap();
        assert!(record.names.is_empty());
    }
}
