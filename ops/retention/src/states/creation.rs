//! Turns a point in time into a long-term state.

use std::path::Path;
use std::sync::Arc;

use pitr_archive::lineage::History;
use pitr_archive::snapshots::Snapshot;
use pitr_buckets::json;
use pitr_catalog::snapshot_folders::{self, list_path};
use pitr_catalog::snapshot_head::Head;
use pitr_catalog::states::{Index, State, damage, new_folder, record_updates, store};
use pitr_catalog::{Timeline, When, summary};
use pitr_checks::snapshots::SnapshotReader;
use pitr_failure::{Code, Failure};
use pitr_format::catalog::digest;
use pitr_format::cipher::DataKey;
use pitr_format::object_name::SNAPSHOT_HEAD;
use pitr_notation::time;
use pitr_reader::{CheckedState, LogSource};
use pitr_restore_worker::Progress;
use pitr_snapshots::derived_snapshot::{new_files, refuse_unproven};

use super::files::{self, Shareable, StateFiles};
use super::labels::{NewState, has_name};

/// A truncation can remove the state on which an attempt relies.
const ATTEMPTS: usize = 3;

/// Creates a state, or adds the periods and the name to a sound one of that time. Either way, all of its files have just been read.
///
/// The exception is a state that already has the name and cannot be created again: only its expiry changes, whatever its condition.
pub async fn create(
    timeline: &Timeline,
    new: &NewState,
    temp_dir: &Path,
    progress: Arc<Progress>,
) -> Result<State, Failure> {
    let creation = Creation {
        timeline,
        new,
        temp_dir,
        progress,
    };
    for _ in 0..ATTEMPTS {
        if let Some(state) = Box::pin(creation.attempt()).await? {
            return Ok(state);
        }
    }

    let what =
        "other processes kept changing the long-term states while this one was being created";
    Err(Failure::new(Code::TruncationRunning, what)
        .at(&timeline.info().uri)
        .effect(creation.not_created())
        .action("run the command again"))
}

struct Creation<'a> {
    timeline: &'a Timeline,
    new: &'a NewState,
    temp_dir: &'a Path,
    progress: Arc<Progress>,
}

impl Creation<'_> {
    /// Returns `None` if the states have changed, so that it has to begin again.
    async fn attempt(&self) -> Result<Option<State>, Failure> {
        let archive = self.timeline.archive();
        let before = store::read(archive.storage()).await?;
        self.new.check_name(archive, &before).await?;

        let (folder, after) = match self.named_before_the_log(&before) {
            Some(state) => {
                let label = |index: &mut Index| self.new.label(index, &state.folder);
                let after = store::update(archive.storage(), label).await?;
                (state.folder.clone(), after)
            }
            None => match self.reuse_or_write(&before).await? {
                Some(done) => done,
                None => return Ok(None),
            },
        };
        record_updates::update_all(archive, &after).await;
        Ok(after.state(&folder).cloned())
    }

    /// The state whose expiry is being changed, if the log no longer has its time.
    fn named_before_the_log<'i>(&self, index: &'i Index) -> Option<&'i State> {
        let name = self.new.name.as_ref()?;
        if !self.new.periods.is_empty() || self.new.at >= self.timeline.info().log_min() {
            return None;
        }
        index.states.iter().find(|it| has_name(it, &name.name))
    }

    /// Returns the folder of the state, and the index afterwards.
    async fn reuse_or_write(&self, index: &Index) -> Result<Option<(String, Index)>, Failure> {
        let source = LogSource::at(self.timeline.clone(), When::at(self.new.at));
        let mut plan = source.open().await?;
        plan.review_schema_changes(self.temp_dir).await;
        self.require_exact(&plan)?;
        let candidates = self.usable_states(index);
        if let Some(state) = candidates.first().filter(|it| it.at == self.new.at) {
            return Box::pin(self.reuse(state)).await;
        }

        loop {
            let folder = new_folder(self.new.at, plan.env.random.uuid());
            let written = Box::pin(self.write(&plan, &folder, &candidates)).await;
            let failure = match written {
                Ok(index) if index.state(&folder).is_some() => return Ok(Some((folder, index))),
                Ok(_) => {
                    self.abandon(&folder).await;
                    return Ok(None);
                }
                Err(failure) => failure,
            };

            self.abandon(&folder).await;
            if self.is_superseded(&folder).await {
                return Ok(None);
            }
            let explained = plan.explain(failure).await;
            plan = source.reopen(plan, explained).await?;
            self.require_exact(&plan)?;
        }
    }

    /// Whether another process has created this state meanwhile. A truncation then deletes `folder`, which looks like damage.
    async fn is_superseded(&self, folder: &str) -> bool {
        let Ok(index) = store::read(self.timeline.storage()).await else {
            return false;
        };
        let states = self.usable_states(&index);
        (states.iter()).any(|state| state.at == self.new.at && state.folder != folder)
    }

    fn require_exact(&self, plan: &CheckedState) -> Result<(), Failure> {
        refuse_unproven(plan).map_err(|failure| failure.effect(self.not_created()))
    }

    /// The sound states of this history, nearest first.
    fn usable_states<'i>(&self, index: &'i Index) -> Vec<&'i State> {
        let mut states: Vec<_> = index.states.iter().collect();
        let archive = self.timeline.archive();
        states.retain(|state| state.is_sound() && !state.is_discarded(archive));
        states.sort_by_key(|state| state.at.get().abs_diff(self.new.at.get()));
        states
    }

    /// Returns `None` if the state turns out to be damaged.
    async fn reuse(&self, state: &State) -> Result<Option<(String, Index)>, Failure> {
        let storage = self.timeline.storage();
        let states = [state.clone()];
        let found = super::verify(self.timeline, &states, self.temp_dir, time::local_now()).await?;
        if !found.is_empty() {
            return Ok(None);
        }
        let label = |index: &mut Index| self.new.label(index, &state.folder);
        let index = store::update(storage, label).await?;
        Ok(Some((state.folder.clone(), index)))
    }

    /// Writes, reads and commits a folder. Returns the index afterwards, which lacks it if a truncation has interfered.
    async fn write(
        &self,
        plan: &CheckedState,
        folder: &str,
        candidates: &[&State],
    ) -> Result<Index, Failure> {
        let storage = self.timeline.storage();
        let key = new_files::key_for(plan).await?;

        let began = time::local_now();
        let begin = |index: &mut Index| {
            index.unfinished.insert(folder.to_owned(), began.get());
            Ok(())
        };
        store::update(storage, begin).await?;

        let mut reader = SnapshotReader::new(&plan.env, self.temp_dir);
        let (mut base, mut base_files) = (None, Vec::new());
        for candidate in candidates.iter().filter(|it| has_key(it, key.as_ref())) {
            let (files, checked) = match reader
                .read(self.timeline, &Snapshot::of_state(candidate))
                .await
            {
                // A state that shared its files could not be read either.
                Err(failure) if failure.code == Code::ObjectArchived => break,
                read => read?,
            };
            if checked.files > 0 {
                base = Some(candidate.folder.as_str());
                base_files = files;
                break;
            }
        }
        let found = Vec::from_iter(std::mem::take(&mut reader.damage));
        damage::record(storage, &[], &found, began).await?;
        let shareable = Shareable {
            folder: base.unwrap_or_default(),
            files: &base_files,
            contents: &reader.recomputed,
        };
        let progress = self.progress.clone();
        let writing = files::write(
            plan,
            folder,
            key.clone(),
            shareable,
            self.temp_dir,
            progress,
        );
        let written = Box::pin(writing).await?;
        let state = self.publish(plan, folder, &written, key.as_ref()).await?;

        let (listed, checked) = reader
            .read(self.timeline, &Snapshot::of_state(&state))
            .await?;
        let problem = match reader.damage.first() {
            Some(damage) => Some(format!("{}: {}", damage.object, damage.what)),
            None if listed != written.files || checked.values != written.shown.count() => {
                Some("its file list differs from what was written".to_owned())
            }
            None => None,
        };
        if let Some(problem) = problem {
            let what = format!("a new long-term state cannot be read back: {problem}");
            return Err(Failure::new(Code::SnapshotNotTaken, what)
                .at(format!("{folder} in {}", storage.uri()))
                .effect(self.not_created())
                .action("check the storage and its lifecycle rules, and run the command again"));
        }

        let base = base.filter(|_| state.new_bytes < state.bytes);
        let commit = |index: &mut Index| {
            if index.commit(&state, base) {
                self.new.label(index, folder)?;
            }
            Ok(())
        };
        store::update(storage, commit).await
    }

    /// Writes the small objects of a folder, and returns its entry for the index.
    async fn publish(
        &self,
        plan: &CheckedState,
        folder: &str,
        written: &StateFiles,
        key: Option<&DataKey>,
    ) -> Result<State, Failure> {
        let (storage, at) = (self.timeline.storage(), self.new.at);
        let (head, meta) = new_files::metadata(self.timeline, plan, written.files.clone(), key)?;
        let head = json::encode(&head);
        let head_path = format!("{folder}{SNAPSHOT_HEAD}");
        storage.put(&head_path, head.clone().into()).await?;

        let written_by = format!("tikv-pitr {}", env!("CARGO_PKG_VERSION"));
        snapshot_folders::publish(storage, folder, &meta, &written_by, key).await?;
        let list = storage.get(&list_path(folder)).await?;

        let history = History::of(self.timeline.archive()).up_to(at);
        let state = State {
            at,
            folder: folder.to_owned(),
            list_digest: digest(&list),
            head: String::from_utf8_lossy(&head).into_owned(),
            term: history.terms.last().map(|term| term.name),
            scan_digest: written.shown.to_string(),
            bytes: written.files.iter().map(|file| file.size).sum(),
            new_bytes: written.new_bytes,
            has_volumes: !plan.volumes().restored().is_empty(),
            verified: time::local_now(),
            ..State::default()
        };
        let published = self
            .timeline
            .open_snapshot(&Snapshot::of_state(&state))
            .await?;
        summary::store_if_possible(&published, &written.summary).await;
        Ok(state)
    }

    /// Lets the next truncation delete a folder. A commit that returned an error may have succeeded, and then it stays.
    async fn abandon(&self, folder: &str) {
        let retire = |index: &mut Index| {
            if index.state(folder).is_none() {
                index.retire(folder);
            }
            Ok(())
        };
        if let Err(failure) = store::update(self.timeline.storage(), retire).await {
            tracing::info!(
                folder,
                reason = failure.one_line(),
                "an unfinished long-term state remains until a later truncation"
            );
        }
    }

    fn not_created(&self) -> String {
        let time = time::line(self.new.at);
        format!("no long-term state of {time} was created")
    }
}

/// All files of a state have the same key, or none.
fn has_key(state: &State, key: Option<&DataKey>) -> bool {
    let head = serde_json::from_str::<Head>(&state.head);
    head.is_ok_and(|head| head.key_id == key.map(DataKey::id))
}
