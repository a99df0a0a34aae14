//! The cluster that is backed up: its transactions, flushes and snapshots, and the changes that bypass its log.

use pitr_authority::history;
use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use pitr_format::ingested::Ingested;
use pitr_format::{EncodedRange, KvRecord, Ts};
use pitr_operations::ranges;
use pitr_operations::timeline::{catalog, ingest_notes, snapshot_folders};
use pitr_storage::SharedStorage;

use crate::World;
use crate::snapshot::write_files;
use crate::steps::Sealing;
use crate::storage::ModelStorage;
use crate::writer::{Writer, records_of};

/// Transactions write keys inside of BR's ranges, and outside.
pub(crate) const KEYS: [&str; 8] = ["a1", "a2", "m1", "m2", "p1", "t1", "t2", "z1"];
/// The keys of the volume that is restored and removed past the log.
const BYPASSED_KEYS: [&str; 2] = ["w1", "w2"];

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
}

impl World {
    /// Commits a value, or a deletion, and returns when.
    pub fn commit(&mut self, key: &[u8], value: Option<&[u8]>) -> Ts {
        let commit = self.tick();
        let (long, write) = records_of(key, value, commit.prev(), commit);
        self.unflushed
            .records
            .extend(long.into_iter().chain([write]));
        self.model.set(key, commit, value.map(<[u8]>::to_vec));
        commit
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
        let now = self.tick();
        let resolved = self
            .unflushed
            .open_transaction
            .as_ref()
            .map_or(now, |open| open.start.prev());
        let (process, all) = (
            self.process.clone(),
            EncodedRange::of_user_keys(&[ranges::everything()]),
        );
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
                        keys.map(|keys| keys.slices),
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
        }
        self.unflushed.records.clear();
        self.checkpoint = resolved.max(self.checkpoint);
        if let Some(open) = self.unflushed.open_transaction.take() {
            let commit = self.tick();
            self.unflushed
                .records
                .push(records_of(&open.key, Some(&open.value), open.start, commit).1);
            self.model.set(&open.key, commit, Some(open.value));
        }
    }

    pub(crate) async fn snapshot(&mut self, during_bypass: bool) {
        let at = self.tick();
        let mut versions: Vec<_> = self.model.versions_at(at).collect();
        if during_bypass {
            self.bypass().await;
            let is_bypassed = |key: &[u8]| {
                BYPASSED_KEYS
                    .iter()
                    .any(|bypassed| bypassed.as_bytes() == key)
            };
            let later = self
                .model
                .versions_at(Ts::MAX)
                .filter(|(key, ..)| is_bypassed(key));
            versions.retain(|(key, ..)| !is_bypassed(key));
            versions.extend(later.map(|(key, _, value)| (key, self.start, value)));
            versions.sort();
        }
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
        let _ = catalog::publish_snapshot(
            timeline.archive(),
            &folder,
            &meta,
            read_until,
            "model",
            key.as_ref(),
        )
        .await;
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
        let recording = async {
            let archive = catalog::open(&self.shared()).await?;
            catalog::record(&archive, |catalog| {
                catalog.put_unlogged(UnloggedChange { kind, from, to })
            })
            .await
        };
        if recording.await.is_ok() {
            for key in &KEYS[..2] {
                self.model.set(key.as_bytes(), at, None);
            }
        }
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
        let is_there = self.model.at(at).contains_key(BYPASSED_KEYS[0].as_bytes());
        for key in BYPASSED_KEYS {
            self.model.set(
                key.as_bytes(),
                at,
                (!is_there).then(|| at.to_string().into_bytes()),
            );
        }
        note.end = Some(self.tick());
        ingest_notes::store(&self.shared(), &note).await.unwrap();
    }
}
