//! Reads long-term states completely, and records the result in their index.

use std::path::Path;

use pitr_archive::{Archive, Damage};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::storage::if_exists;
use pitr_proto::backup::File;
use pitr_restore_worker::RestoreOptions;
use pitr_restore_worker::restore::{BaseCheck, KnownFiles};
use pitr_timeline::Timeline;
use pitr_timeline::snapshot_folders::list_path;
use pitr_timeline::states::{Index, STATE_RECORD, State, StateDamage, damage, open, record, store};

use super::snapshots::{FilesRead, Progress, SnapshotCheck};

/// For a caller that shows none.
pub(crate) fn no_progress(_: u64, _: u64) {}

/// Reads states, and a file that several share only once.
pub(crate) struct StateReader<'a> {
    timeline: &'a Timeline,
    options: RestoreOptions,
    files: FilesRead<'a>,
}

impl<'a> StateReader<'a> {
    pub fn new(
        timeline: &'a Timeline,
        temp_dir: &Path,
        total_bytes: u64,
        progress: Progress<'a>,
    ) -> Self {
        StateReader {
            timeline,
            options: RestoreOptions::rocks(temp_dir, timeline.archive().env().clone()),
            files: FilesRead::new(total_bytes, progress),
        }
    }

    /// Returns the files of a state, and what is wrong with them or with their list. Without the key of an encrypted state, as in a copy,
    /// only the SHA-256 of each file is compared.
    pub async fn read(&mut self, state: &State) -> Result<(Vec<File>, BaseCheck), Failure> {
        let storage = self.timeline.storage();
        let list = match open::list(storage, state).await {
            Err(failure) if failure.code == Code::ArchiveDamaged => {
                let checked = BaseCheck {
                    problems: vec![Damage::new(list_path(&state.folder), failure.what)],
                    ..BaseCheck::default()
                };
                return Ok((Vec::new(), checked));
            }
            listed => listed?,
        };

        let files = list.meta.files;
        let checked = if list.key_id.is_some() && storage.keys().is_none() {
            let archive = self.timeline.archive();
            let checking = self.files.check_sha256(archive, &state.folder, &files);
            Box::pin(checking).await?
        } else {
            let base = open::base(self.timeline, state).await?;
            Box::pin(self.files.check(base, &self.options)).await?
        };
        Ok((files, checked))
    }

    /// The summary of the intact files that were read.
    pub fn contents(&self) -> &KnownFiles {
        &self.files.recomputed
    }
}

/// The result of [`check`].
#[derive(Default)]
pub(crate) struct StateFindings {
    checked: Vec<(State, BaseCheck)>,
    /// A summary that differs from its files. It was removed if the storage allows that.
    pub wrong_summary: Option<Failure>,
}

/// Reads these states. One that a truncation removes meanwhile is left out, because its missing files are not damage.
pub(crate) async fn check(
    timeline: &Timeline,
    states: &[State],
    temp_dir: &Path,
    progress: Progress<'_>,
) -> Result<StateFindings, Failure> {
    let Some(oldest) = states.first() else {
        return Ok(StateFindings::default());
    };
    let added: u64 = states.iter().skip(1).map(|state| state.new_bytes).sum();
    let mut reader = StateReader::new(timeline, temp_dir, oldest.bytes + added, progress);
    let mut checked = Vec::new();
    for state in states {
        let (_, found) = reader.read(state).await?;
        checked.push((state.clone(), found));
    }

    let current = store::read(timeline.storage()).await?;
    checked.retain(|(state, _)| current.state(&state.folder).is_some());
    Ok(StateFindings {
        checked,
        wrong_summary: reader.files.wrong_summary,
    })
}

impl StateFindings {
    /// One entry for each state.
    pub fn states(&self) -> Vec<SnapshotCheck> {
        let checked = self.checked.iter();
        checked
            .map(|(state, found)| SnapshotCheck::of(state.at, found))
            .collect()
    }

    /// The damaged objects, each once.
    pub fn damage(&self) -> Vec<Damage> {
        let all = self.checked.iter().flat_map(|(_, found)| &found.problems);
        let mut damage: Vec<_> = all.cloned().collect();
        damage.sort();
        damage.dedup();
        damage
    }

    /// Stores the time and the result in the index, and writes lost or outdated records again.
    pub async fn record(&self, timeline: &Timeline, now: Ts) -> Result<(), Failure> {
        if self.checked.is_empty() || timeline.is_read_only {
            return Ok(());
        }

        let change = |index: &mut Index| {
            for (read, found) in &self.checked {
                let Some(state) = index.state_mut(&read.folder) else {
                    continue;
                };
                state.verified = now;
                // Damage that another reader has recorded meanwhile may be newer than this result.
                if state.damage.is_none() || state.damage == read.damage {
                    state.damage = found.problems.first().map(|damage| StateDamage {
                        object: damage.object.clone(),
                        what: damage.what.clone(),
                    });
                }
            }
            Ok(())
        };
        let index = store::update(timeline.storage(), change).await?;

        // States that were not read may share the damaged files.
        let found = self.damage();
        if !found.is_empty() && index.states.len() > self.checked.len() {
            damage::record(timeline.storage(), &found).await?;
        }
        for state in &index.states {
            store_record(timeline.archive(), state).await;
        }
        Ok(())
    }
}

/// Brings the record of a state up to date. A failure is only logged: the index is authoritative, and the next verification tries again.
pub(crate) async fn store_record(archive: &Archive, state: &State) {
    if let Err(failure) = try_store_record(archive, state).await {
        tracing::warn!(
            folder = state.folder,
            reason = failure.one_line(),
            "cannot write the record of a long-term state, which is needed only if the index is lost"
        );
    }
}

async fn try_store_record(archive: &Archive, state: &State) -> Result<(), Failure> {
    let (storage, path) = (archive.storage(), format!("{}{STATE_RECORD}", state.folder));
    if let Some(bytes) = if_exists(storage.get(&path).await)? {
        let is_current = |stored: State| {
            (&stored.names, &stored.periods, &stored.doubt)
                == (&state.names, &state.periods, &state.doubt)
        };
        // Nothing is overwritten in a copy.
        let is_copy = archive.catalog().copy.is_some();
        if is_copy || store::decode::<State>(&path, &bytes)?.is_some_and(is_current) {
            return Ok(());
        }
    }
    let before = store::read(storage).await?;
    record::write(storage, state, &before).await?;

    // A record that is written after a truncation has emptied the folder would be adopted as a state without files.
    let index = store::read(storage).await?;
    if index.generation > 0 && index.state(&state.folder).is_none() {
        storage.delete(&path).await?;
    }
    Ok(())
}
