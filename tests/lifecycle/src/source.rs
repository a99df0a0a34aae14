//! The cluster that is backed up: its transactions, flushes and snapshots, and the changes that bypass its log.

use pitr_authority::history;
use pitr_catalog::{When, catalog, ingest_notes, snapshot_folders};
use pitr_checks::difference;
use pitr_checks::differing_keys::{Comparison, DifferingRange};
use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use pitr_format::cipher::SliceCipher;
use pitr_format::ingested::Ingested;
use pitr_format::object_name::{LOG_SUFFIX, META_DIR, SNAPSHOT_HEAD};
use pitr_format::{EncodedRange, KvRecord, Ts, r_keys};
use pitr_notation::ranges;
use pitr_reader::LogSource;
use pitr_storage::SharedStorage;

use crate::oracle::{Base, Bypass, Interval, Quality};
use crate::snapshot::{Version, write_files, write_head};
use crate::steps::{Sealing, Step};
use crate::storage::ModelStorage;
use crate::writer::{Writer, records_of};
use crate::{Invariant, Violation, World};

/// Transactions write keys inside of BR's ranges, and outside.
pub(crate) const KEYS: [&str; 8] = ["a1", "a2", "m1", "m2", "p1", "t1", "t2", "z1"];

/// A transaction that has written its value, and has not committed.
#[derive(Clone)]
struct OpenTransaction {
    key: Vec<u8>,
    value: Vec<u8>,
    start: Ts,
}

/// What the cluster has, and the log does not have yet.
#[derive(Clone, Default)]
pub(crate) struct Unflushed {
    records: Vec<KvRecord>,
    open_transaction: Option<OpenTransaction>,
    /// The value of a commit in `records` that an earlier flush has stored. The initial scan of a new writer reads it again.
    flushed_value: Option<KvRecord>,
    /// The objects of the last flush, if it has the value of a commit in `records`.
    objects_with_values: Vec<String>,
    /// The time of a snapshot whose process was killed.
    pub begun_snapshot: Option<Ts>,
}

impl World {
    /// Commits a value, or a deletion, and returns when.
    pub fn commit(&mut self, key: &[u8], value: Option<&[u8]>) -> Ts {
        let commit = self.tick();
        self.commit_at(key, value, commit);
        commit
    }

    /// One key of a transaction that commits after the last flush.
    pub(crate) fn commit_at(&mut self, key: &[u8], value: Option<&[u8]>, commit: Ts) {
        let (long, write) = records_of(key, value, commit.prev(), commit);
        self.unflushed
            .records
            .extend(long.into_iter().chain([write]));
        self.model.set(key, commit, value.map(<[u8]>::to_vec));
    }

    pub(crate) fn write(&mut self, number: u8) {
        let key = KEYS[usize::from(number) % KEYS.len()].as_bytes();
        if self
            .unflushed
            .open_transaction
            .as_ref()
            .is_some_and(|open| open.key == key)
        {
            return;
        }
        let short = self.planted(self.now_ms.to_string().as_bytes());
        let value = match number / 32 {
            0 => None,
            1 => Some(short.repeat(30)),
            _ => Some(short),
        };
        self.commit(key, value.as_deref());
    }

    pub(crate) fn begin_transaction(&mut self, number: u8) {
        if self.unflushed.open_transaction.is_none() {
            let (key, start) = (KEYS[usize::from(number) % KEYS.len()].into(), self.tick());
            let value = start.to_string().repeat(20).into_bytes();
            self.unflushed.open_transaction = Some(OpenTransaction { key, value, start });
            self.unflushed.records.extend(self.open_value());
        }
    }

    pub(crate) fn has_open_transaction(&self) -> bool {
        self.unflushed.open_transaction.is_some()
    }

    /// The record that the open transaction has written.
    fn open_value(&self) -> Option<KvRecord> {
        let open = self.unflushed.open_transaction.as_ref()?;
        records_of(&open.key, Some(&open.value), open.start, Ts::MAX).0
    }

    pub(crate) async fn flush(&mut self, sealing: Sealing) {
        // A daemon does not begin to write into an archive that seems to be ahead of its cluster.
        let reached = history::checkpoint(&self.shared()).await;
        if self.writer.is_none() && !reached.is_ok_and(|reached| reached <= self.checkpoint) {
            return;
        }
        let Ok(keys) = self.write_keys().await else {
            return;
        };
        self.flush_with(sealing, keys.map(|keys| keys.slices)).await;
    }

    pub(crate) async fn flush_with(&mut self, sealing: Sealing, cipher: Option<SliceCipher>) {
        let (previous, now) = (self.checkpoint, self.tick());
        let resolved = self
            .unflushed
            .open_transaction
            .as_ref()
            .map_or(now, |open| open.start.prev());
        let (process, all) = (
            self.process.clone(),
            EncodedRange::of_user_keys(&[ranges::everything()]),
        );
        let flushed_value = self.unflushed.flushed_value.take();
        if self.writer.is_none() {
            self.unflushed.records.extend(flushed_value);
        }
        let flushing = async {
            let mut writer = match self.writer.take() {
                Some(writer) => writer,
                None => {
                    Writer::start(
                        &process,
                        self.shared(),
                        all,
                        self.checkpoint,
                        self.claim,
                        cipher,
                    )
                    .await?
                }
            };
            writer
                .flush(&self.unflushed.records, resolved, now)
                .await
                .map(|()| writer)
        };
        self.writer = Some(process.drive(flushing).await.unwrap());
        if self.is_written_by_tikv {
            self.finish_tikv_flush(sealing, resolved, now).await;
            self.ever_unsealed.extend(self.model.oracle.unsealed.last());
        }
        self.unflushed.records.clear();
        self.checkpoint = resolved.max(self.checkpoint);
        self.unflushed.flushed_value = self.open_value();
        if let Some(open) = self.unflushed.open_transaction.take() {
            let commit = self.tick();
            self.unflushed
                .records
                .push(records_of(&open.key, Some(&open.value), open.start, commit).1);
            self.model.set(&open.key, commit, Some(open.value));
        }
        if self.checkpoint > self.start {
            self.model.oracle.log_end = Some(self.checkpoint);
        }
        // Includes the commit of the open transaction, whose value is in this flush.
        let commits = Interval::new(previous, Ts::compose(self.now_ms, 0));
        // Metas record the oldest value per slice, so the later commits of that slice depend on it too.
        for path in self.unflushed.objects_with_values.drain(..) {
            self.commits_by_object
                .entry(path)
                .and_modify(|earlier| earlier.up_to = now);
        }
        let contents = self.storage.contents();
        for path in contents.objects.keys().chain(contents.harmed.keys()) {
            if (path.starts_with(META_DIR) || path.ends_with(LOG_SUFFIX))
                && !self.commits_by_object.contains_key(path)
            {
                self.commits_by_object.insert(path.clone(), commits);
                if !self.unflushed.records.is_empty() {
                    self.unflushed.objects_with_values.push(path.clone());
                }
            }
        }
    }

    /// Begins a snapshot, whose process is killed before a store has read anything.
    pub(crate) async fn begin_snapshot(&mut self) {
        if let Ok(keys) = self.write_keys().await {
            let at = self.tick();
            write_head(
                &self.storage,
                &snapshot_folders::of_whole(at),
                keys.map(|keys| keys.snapshots).as_ref(),
                at,
            );
            self.unflushed.begun_snapshot = Some(at);
        }
    }

    /// The time of the unfinished snapshot, unless a truncation has passed it.
    pub(crate) fn resumable_snapshot(&self) -> Option<Ts> {
        let at = self.unflushed.begun_snapshot?;
        let head = format!("{}{SNAPSHOT_HEAD}", snapshot_folders::of_whole(at));
        let is_finished = self.model.oracle.bases.iter().any(|base| base.at == at);
        (at >= self.model.oracle.retained_from
            && !is_finished
            && !self.storage.contents().harmed.contains_key(&head))
        .then_some(at)
    }

    pub(crate) async fn resume_snapshot(&mut self) {
        if let Some(at) = self.resumable_snapshot() {
            self.unflushed.begun_snapshot = None;
            self.finish_snapshot(at).await;
        }
    }

    pub(crate) async fn snapshot(&mut self, during_bypass: bool) {
        let at = self.tick();
        if during_bypass {
            self.bypass().await;
        }
        self.finish_snapshot(at).await;
    }

    /// What the stores read now as of `at`. Range deletes and imports are not transactions, so they also change the past.
    fn read_cluster(&self, at: Ts) -> Vec<Version> {
        let mut versions: Vec<_> = self.model.versions_at(at).collect();
        for (bypass, _) in self
            .model
            .oracle
            .bypasses
            .iter()
            .filter(|(_, times)| times.after >= at)
        {
            let is_changed = |(key, ..): &Version| {
                bypass
                    .keys()
                    .iter()
                    .any(|changed| changed.as_bytes() == key)
            };
            if matches!(bypass, Bypass::RangeDelete | Bypass::Import) {
                versions.retain(|version| !is_changed(version));
            }
            if *bypass == Bypass::Import {
                versions.extend(
                    self.model
                        .versions_at(Ts::MAX)
                        .filter(is_changed)
                        .map(|(key, _, value)| (key, self.start, value)),
                );
            }
        }
        versions.sort();
        versions
    }

    async fn finish_snapshot(&mut self, at: Ts) {
        let versions = self.read_cluster(at);
        // As the product, which takes none into an archive that it cannot open.
        let Ok(timeline) = self.timeline(self.shared()).await else {
            return;
        };
        let Ok(keys) = self.write_keys().await else {
            return;
        };
        let (folder, key) = (
            snapshot_folders::of_whole(at),
            keys.map(|keys| keys.snapshots),
        );
        let meta = write_files(
            self.tables.writer.as_ref(),
            (&self.storage, &folder, key.as_ref()),
            at,
            &versions,
            &*self.process,
            &self.temp_dir(),
        );
        let read_until = self.tick();
        let published = catalog::publish_snapshot(
            timeline.archive(),
            &folder,
            &meta,
            read_until,
            "model",
            key.as_ref(),
        )
        .await;
        if published.is_ok() {
            self.model.oracle.bases.push(Base {
                read_until,
                ..Base::new(at, Some(folder))
            });
        }
    }

    pub(crate) async fn snapshot_elsewhere(&mut self) {
        let (at, storage) = (self.tick(), ModelStorage::new());
        let versions: Vec<_> = self.model.versions_at(at).collect();
        let meta = write_files(
            self.tables.writer.as_ref(),
            (&storage, "", None),
            at,
            &versions,
            &*self.process,
            &self.temp_dir(),
        );
        let shared: SharedStorage = storage.clone();
        snapshot_folders::publish(&shared, "", &meta, "model", None)
            .await
            .unwrap();
        self.elsewhere.push((at, storage));
    }

    /// Deletes the first keys, unless the archive cannot take the record: the coordinator would retry that.
    pub(crate) async fn delete_range(&mut self) {
        let (from, at, to) = (self.tick(), self.tick(), self.tick());
        let kind = UnloggedKind::RangeDelete;
        if self.record(UnloggedChange { kind, from, to }).await {
            self.change_unlogged(Bypass::RangeDelete, Interval::new(from, to), at, None);
        }
    }

    /// A sidecar finds a key that begins with `r`, which its older version has not logged.
    pub(crate) async fn find_uncaptured_key(&mut self) {
        let at = self.tick();
        if self.record(r_keys::loss(at)).await {
            self.change_unlogged(
                Bypass::UncapturedKey,
                Interval::new(at.prev(), at),
                at,
                Some(at.to_string()),
            );
        }
    }

    /// The transaction is lost only if the comparison can record that, because nothing else could reveal it.
    pub(crate) async fn find_difference(&mut self) -> Result<(), Violation> {
        let at = self.tick();
        self.flush(Sealing::AtOnce).await;
        let (compared, now) = (self.checkpoint, self.tick());
        self.record_difference(at, compared, now).await
    }

    /// As [`Step::FindDifference`], but other steps run between the comparison and its record.
    pub fn find_difference_during(&mut self, steps: &[Step]) -> Result<(), Violation> {
        let at = self.tick();
        self.run(&[Step::Flush])?;
        let (compared, now) = (self.checkpoint, self.tick());

        self.run(steps)?;
        let runtime = self.runtime.clone();
        runtime.block_on(Box::pin(self.record_difference(at, compared, now)))
    }

    /// Records the loss of a transaction that committed `at`.
    async fn record_difference(&mut self, at: Ts, compared: Ts, now: Ts) -> Result<(), Violation> {
        if compared < at || self.model.oracle.future() >= Quality::Inexact {
            return Ok(());
        }
        let recording = async {
            let source = LogSource::at(self.timeline(self.shared()).await?, When::at(compared));
            // The oracle does not distinguish the keys of a lost transaction from the others.
            let everywhere = DifferingRange {
                last: vec![0xFF; 8].into(),
                ..DifferingRange::of_key(b"", Comparison::OtherValue, None)
            };
            difference::record(&source.open().await?, now, &[everywhere], |_| true).await
        };
        match recording.await {
            Ok(true) => {
                self.change_unlogged(
                    Bypass::LostTransaction(compared),
                    self.times_of_difference(compared, now),
                    at,
                    Some(at.to_string()),
                );
                Ok(())
            }
            Ok(false) if self.was_harmed => Ok(()),
            Ok(false) => {
                Invariant::RightOrRefused.violated("the difference was not recorded".to_owned())
            }
            Err(failure) => self.check_failure(&failure),
        }
    }

    /// The interval in which a comparison with the cluster, which has ended `now`, can locate a difference.
    pub(crate) fn times_of_difference(&self, compared: Ts, now: Ts) -> Interval {
        let equal_at = match self.model.oracle.clean_snapshot(compared) {
            Some(base) if !self.was_harmed && !base.is_expired => base.at,
            _ => self.start,
        };
        Interval::new(equal_at, now)
    }

    async fn record(&self, change: UnloggedChange) -> bool {
        let Ok(archive) = catalog::open(&self.shared()).await else {
            return false;
        };
        catalog::record(&archive, |catalog| catalog.put_unlogged(change))
            .await
            .is_ok()
    }

    fn change_unlogged(
        &mut self,
        bypass: Bypass,
        noticed: Interval,
        at: Ts,
        value: Option<String>,
    ) {
        for key in bypass.keys() {
            self.model
                .set(key.as_bytes(), at, value.clone().map(String::into_bytes));
        }
        self.model.oracle.bypasses.push((bypass, noticed));
    }

    pub(crate) async fn bypass(&mut self) {
        let begin = self.tick();
        let mut note = Ingested {
            begin,
            end: None,
            ranges: vec![ranges::prefix_range(b"w")],
            restore: format!("restore-{begin}"),
        };
        // The product writes nothing to the cluster unless the archive takes the note.
        if ingest_notes::note_once(&self.shared(), note.clone())
            .await
            .is_err()
        {
            return;
        }
        let at = self.tick();
        let is_there = self
            .model
            .at(at)
            .contains_key(Bypass::Import.keys()[0].as_bytes());
        let end = self.tick();
        self.change_unlogged(
            Bypass::Import,
            Interval::new(begin, end),
            at,
            (!is_there).then(|| at.to_string()),
        );
        note.end = Some(end);
        ingest_notes::store(&self.shared(), &note).await.unwrap();
    }
}
