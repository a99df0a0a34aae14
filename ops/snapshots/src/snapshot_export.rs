//! `snapshot export`: a copy of a snapshot with all of its files in one place, as `br backup txn` writes it. Stock `br restore txn` restores it.
//!
//! The list of the files comes last, so nothing before looks like a finished snapshot. After an interruption, the same command skips the files
//! that are there and whole.

use std::collections::BTreeMap;
use std::fs::File as TempFile;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt};
use pitr_archive::Archive;
use pitr_archive::fetch::fetch;
use pitr_archive::inventory::{Inventory, Query, gaps};
use pitr_archive::plan::Read;
use pitr_archive::scratch::Scratch;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::states::choose;
use pitr_archive::verdict::{Gap, Grade};
use pitr_buckets::storage::{if_exists, is_inside, private_files};
use pitr_catalog::meanwhile::Watch;
use pitr_catalog::snapshot_folders::{self, folder_of};
use pitr_catalog::snapshot_head::Head;
use pitr_catalog::states::report::CONTENTS_NOTICE;
use pitr_catalog::states::{STATES_DIR, store};
use pitr_catalog::{base, doubts};
use pitr_failure::restore::restore_failure;
use pitr_failure::{Code, Failure, NextCommand, advice, command};
use pitr_format::cipher::DataKey;
use pitr_format::object_name::{BACKUP_LOCK, BACKUP_META, SNAPSHOT_HEAD, snapshot_file};
use pitr_format::sha256::Sha256;
use pitr_format::{Ts, lock};
use pitr_notation::time;
use pitr_proto::backup::File;
use pitr_reader::{Consent, Trust};
use pitr_restore_worker::Env;
use pitr_storage::{Location, Payload, Segment, SharedStorage, StorageErrorKind};
use schemars::JsonSchema;
use serde::Serialize;

use crate::backup::missing_file;

/// Bytes of one request.
const PIECE: u64 = 8 << 20;
/// Files that are copied at a time. Each waits on the disk in between.
const COPIED_AT_ONCE: usize = 4;
/// Copies that are prepared at a time. Each takes some KiB, and a large cluster has a million files.
const PREPARED_AT_ONCE: usize = 1000;
/// Attempts of one read.
const ATTEMPTS: u32 = 30;

/// How an exported snapshot is encrypted. BR cannot use a master key for snapshots.
pub enum ExportEncryption {
    /// Not at all; an encrypted snapshot is refused.
    Unspecified,
    /// Not at all; an encrypted snapshot is decrypted.
    Plaintext,
    /// With this key.
    Key(DataKey),
}

/// The keys of the snapshot and of its copy. Applying both converts either form into the other.
#[derive(Clone)]
struct Conversion(Vec<DataKey>);

/// What to export.
pub struct Export {
    /// The archive with the snapshot.
    pub archive: Archive,
    /// The long-term state of exactly this time is taken, or else the newest snapshot up to it; the newest snapshot if `None`.
    pub at: Option<Ts>,
    /// The copy.
    pub to: SharedStorage,
    /// How the copy is encrypted.
    pub encryption: ExportEncryption,
    /// `--accept-doubts`.
    pub accept_doubts: bool,
    /// For files on their way.
    pub temp_dir: PathBuf,
    /// Clock, threads, randomness and memory.
    pub env: Env,
}

/// A copy of a snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct ExportedSnapshot {
    /// The archive, without credentials.
    pub archive: String,
    /// The copy, without credentials.
    pub copy: String,
    /// Its moment.
    pub at: time::Shown,
    /// Its files.
    pub files: u64,
    /// Their size.
    pub stored_bytes: u64,
    /// Files that an earlier run had copied.
    pub files_there: u64,
    /// How long it took.
    pub seconds: f64,
    /// Whether the snapshot is proven to equal the cluster at its time.
    pub verified: bool,
    /// Why the export is no success, although everything was copied.
    #[serde(skip)]
    pub doubt: Option<Failure>,
}

/// How far it is.
#[derive(Debug, Default)]
pub struct Copied {
    /// Bytes that are copied, or were there.
    pub bytes: AtomicU64,
    /// All bytes.
    pub total: AtomicU64,
}

impl Export {
    /// Copies it.
    pub async fn run(self, copied: &Copied) -> Result<ExportedSnapshot, Failure> {
        let watch = Watch::begin(self.archive.storage()).await?;
        // What a truncation removed meanwhile is no damage.
        watch.explained(self.run_unwatched(copied).await).await
    }

    async fn run_unwatched(&self, copied: &Copied) -> Result<ExportedSnapshot, Failure> {
        let began = Instant::now();
        let (snapshot, trust) = self.choose_sound().await?;
        let storage = self.archive.storage();
        let list = base::read_list(storage, &snapshot).await?;
        let head = snapshot.read_head(storage).await?;
        let (folder, mut meta, key_id) = (snapshot.folder, list.meta, list.key_id);
        let key = match (&self.encryption, &key_id) {
            (ExportEncryption::Key(key), _) => Some(key),
            (ExportEncryption::Unspecified, Some(_)) => {
                return Err(Failure::new(Code::BadArguments, "the snapshot is encrypted, and no key was specified for its copy")
                    .effect("nothing was written")
                    .action("specify `--crypter.method` with `--crypter.key-file`, or `--decrypt` for a copy in plaintext"));
            }
            _ => None,
        };
        let mut conversion = Conversion(key.into_iter().cloned().collect());
        if let Some(key_id) = &key_id {
            conversion
                .0
                .push(base::key_in(self.archive.storage(), &folder, key_id).await?);
        }
        let mut head = head.unwrap_or_else(|| Head::new(meta.cluster_id, meta.ts, &[]));
        // The copy stands alone.
        (head.made_from, head.key_id) = (None, key.map(DataKey::id));
        self.begin(&head).await?;
        let is_decrypted = key_id.is_some() && key.is_none();
        if is_decrypted {
            self.restrict(["", "tikv-pitr", SNAPSHOT_HEAD, BACKUP_LOCK])?;
        }
        copied
            .total
            .store(meta.files.iter().map(|file| file.size).sum(), Relaxed);
        let opened = Scratch::open(&self.temp_dir, self.env.random.as_ref());
        let scratch = opened.map_err(|error| self.disk(&error))?;
        let listed = self.to.list("").await?;
        let there: BTreeMap<_, _> = listed.iter().map(|o| (o.path.as_str(), o.size)).collect();
        let mut files_there = 0;
        for files in meta.files.chunks_mut(PREPARED_AT_ONCE) {
            let copies: Vec<_> = files
                .iter_mut()
                .map(|file| self.copy(&folder, file, &there, (scratch.path(), &conversion), copied))
                .collect();
            let copies = futures::stream::iter(copies).buffer_unordered(COPIED_AT_ONCE);
            let was_there: Vec<bool> = copies.try_collect().await?;
            files_there += was_there.into_iter().filter(|was_there| *was_there).count() as u64;
        }
        let listed = self.to.list("").await?;
        if let Some(file) = missing_file(&meta.files, "", &listed) {
            let what = "a file of the copy is missing after it was written";
            return Err(Failure::new(Code::SnapshotNotTaken, what).at(format!(
                "{} in {}",
                file.name,
                self.to.uri()
            )));
        }
        let written_by = format!("tikv-pitr {}", env!("CARGO_PKG_VERSION"));
        snapshot_folders::publish(&self.to, "", &meta, &written_by, key).await?;
        if is_decrypted {
            let files = meta.files.iter().map(|file| snapshot_file("", &file.name));
            self.restrict(files.chain([BACKUP_META.to_owned()]))?;
        }
        // As every reader will.
        base::open_alone(&self.to, key).await?;
        Ok(ExportedSnapshot {
            archive: self.archive.storage().uri(),
            copy: self.to.uri(),
            at: time::show(meta.ts),
            files: meta.files.len() as u64,
            stored_bytes: meta.files.iter().map(|file| file.size).sum(),
            files_there,
            seconds: began.elapsed().as_secs_f64(),
            verified: trust.is_exact(),
            doubt: trust.require().err(),
        })
    }

    /// Makes these parts of a copy in a directory private. The directory may have other files too.
    fn restrict(&self, names: impl IntoIterator<Item: AsRef<Path>>) -> Result<(), Failure> {
        let Ok(Location::Local(directory)) = Location::parse(&self.to.uri()) else {
            return Ok(());
        };
        for path in names.into_iter().map(|name| directory.join(name)) {
            private_files::restrict(&path)
                .map_err(|error| Failure::of_path(Code::CannotWriteFile, &path, error))?;
        }
        Ok(())
    }

    /// The copy has no catalog, so its restores could not report a defect.
    async fn choose_sound(&self) -> Result<(Snapshot, Trust), Failure> {
        let archive = &self.archive;
        let state = match self.at {
            Some(at) => choose(archive, &store::read(archive.storage()).await?.states, at).cloned(),
            None => None,
        };
        let (snapshot, facts) = if let Some(state) = state {
            if state.has_volumes {
                tracing::warn!("{CONTENTS_NOTICE}");
            }
            (Snapshot::of_state(&state), gaps::of_state(archive, &state))
        } else {
            let (at, folder) = self.choose().await?;
            let mut query = Query::all(archive);
            query.time = Some(at);
            let found = Inventory::load(archive, &query).await?;
            let examined = found.snapshots.into_iter().find(|it| it.folder == folder);
            (
                examined.unwrap_or(Snapshot::of_catalog(archive, at, &folder)),
                found.facts,
            )
        };
        let verdict = facts.judge_from(snapshot.origin(archive), snapshot.at);
        let is_defect =
            |(grade, gap): &&(Grade, Gap)| *grade > Grade::Unproven || gap.cause.change().is_some();
        let Some((_, defect)) = verdict.findings().iter().find(is_defect) else {
            let consent = Consent {
                doubts: self.accept_doubts,
                ..Consent::default()
            };
            return Ok((snapshot, Trust::of(verdict, Some(archive), consent)));
        };
        let what = format!(
            "the snapshot of {} may differ from the cluster at that time: {}",
            time::line(snapshot.at),
            doubts::describe(defect)
        );
        Err(Failure::new(Code::LogNotProven, what)
            .at(&archive.info.uri)
            .effect("nothing was written")
            .action(advice![
                "choose another snapshot from ",
                command!["snapshot list", Archive],
                ", or take one with ",
                NextCommand::snapshot_create()
            ]))
    }

    /// The time and the folder of the snapshot.
    async fn choose(&self) -> Result<(Ts, String), Failure> {
        let listed = snapshot_folders::objects(self.archive.storage()).await?;
        let mut all = base::expected(&self.archive, &listed);
        all.retain(|(at, _)| self.archive.closed_at().is_none_or(|end| *at <= end));
        // Of two of one time, the first needs no other folder.
        all.dedup_by_key(|(at, _)| *at);
        all.retain(|(at, _)| self.at.is_none_or(|wanted| *at <= wanted));
        all.pop().ok_or_else(|| {
            let when = self
                .at
                .map_or(String::new(), |at| format!(" up to {}", time::line(at)));
            let what = format!("the archive has no snapshot{when}");
            Failure::new(Code::NoBackupMeta, what)
                .at(self.archive.storage().uri())
                .effect("nothing was written")
                .action(advice![
                    "take one with ",
                    NextCommand::snapshot_create(),
                    ", or create one from the log with ",
                    command!["snapshot create", "--from-archive", Archive],
                    ". To export a long-term state, specify its name or its time"
                ])
        })
    }

    /// Takes the storage for the copy, or finds what an earlier run of the same copy has left there.
    async fn begin(&self, head: &Head) -> Result<(), Failure> {
        let refused = |what: &str| {
            Failure::new(Code::SnapshotInTheWay, what)
                .at(self.to.uri())
                .effect("nothing was written")
                .action("choose an empty storage")
        };
        if is_inside(&self.to.uri(), &self.archive.storage().uri()) {
            return Err(refused("the destination is inside the archive")
                .action("choose an empty storage outside the archive"));
        }
        match Head::read(&self.to, "").await? {
            Some(there) if there == *head => return Ok(()),
            Some(_) => return Err(refused("the storage holds another snapshot")),
            None => {}
        }
        let listed = if_exists(self.to.list("").await)?.unwrap_or_default();
        if listed.iter().any(|object| object.path != BACKUP_LOCK) {
            return Err(refused("the storage is not empty"));
        }
        let text = Bytes::from_static(lock::SNAPSHOT_TEXT.as_bytes());
        match self.to.put_new(BACKUP_LOCK, text.into()).await {
            // A start that came no further.
            Err(error) if error.kind == StorageErrorKind::AlreadyExists => {}
            written => written?,
        }
        match head.write(&self.to).await {
            Err(failure) if Head::read(&self.to, "").await?.as_ref() != Some(head) => {
                Err(failure.into())
            }
            // Another process has just begun the same copy.
            _ => Ok(()),
        }
    }

    /// Copies a file, unless it is there, and gives it its name in the copy. Returns whether it was there.
    async fn copy(
        &self,
        folder: &str,
        file: &mut File,
        there: &BTreeMap<&str, u64>,
        (dir, conversion): (&Path, &Conversion),
        copied: &Copied,
    ) -> Result<bool, Failure> {
        let from = snapshot_file(folder, &file.name);
        file.name = name_in_copy(folder, &from);
        if there.get(file.name.as_str()) == Some(&file.size) {
            let (stored, original) = self
                .read(&self.to, &file.name, file, conversion, None)
                .await?;
            if original == file.sha256 {
                file.sha256 = stored;
                copied.bytes.fetch_add(file.size, Relaxed);
                return Ok(true);
            }
        }
        let path = dir.join(self.env.random.uuid().to_string());
        let created = TempFile::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path);
        let temp = Arc::new(created.map_err(|error| self.disk(&error))?);
        let read = self.read(
            self.archive.storage(),
            &from,
            file,
            conversion,
            Some(temp.clone()),
        );
        let (original, stored) = read.await?;
        if original != std::mem::replace(&mut file.sha256, stored) {
            let what = format!("{from}: its SHA-256 does not match the file list of the snapshot");
            return Err(Failure::new(Code::ArchiveDamaged, what)
                .at(self.archive.storage().uri())
                .of_object(&from)
                .effect("the copy is not finished")
                .action(advice![
                    "recover the object with ",
                    NextCommand::archive_repair(),
                    ", or export another snapshot"
                ]));
        }
        let content = Payload::new(vec![Segment::File {
            file: temp,
            range: 0..file.size,
        }]);
        self.to.put(&file.name, content).await?;
        // The directory goes with the export.
        let _ = std::fs::remove_file(&path);
        copied.bytes.fetch_add(file.size, Relaxed);
        Ok(false)
    }

    /// Reads and converts an object, into a file if there is one. Returns its SHA-256 before and after the conversion.
    async fn read(
        &self,
        storage: &SharedStorage,
        object: &str,
        file: &File,
        conversion: &Conversion,
        into: Option<Arc<TempFile>>,
    ) -> Result<(Bytes, Bytes), Failure> {
        let (mut digests, mut at, size) = ([Sha256::new(), Sha256::new()], 0, file.size);
        while at < size {
            let end = size.min(at + PIECE);
            let _memory = self.env.budget.reserve(end - at).await;
            let read = Read {
                object: object.to_owned(),
                range: Some(at..end),
                slices: Vec::new(),
            };
            let clock = self.env.clock.as_ref();
            let fetched = fetch(storage.as_ref(), clock, &read, ATTEMPTS).await;
            let bytes = fetched.map_err(|error| restore_failure(&error.into(), false, 0))?;
            let (into, Conversion(keys), iv) =
                (into.clone(), conversion.clone(), file.cipher_iv.clone());
            let work = move || {
                let mut bytes = BytesMut::from(bytes);
                digests[0].update(&bytes);
                for key in &keys {
                    key.apply(&iv, at, &mut bytes)
                        .map_err(std::io::Error::other)?;
                }
                if !keys.is_empty() {
                    digests[1].update(&bytes);
                }
                let written = into.map(|file| file.as_ref().write_all(&bytes));
                written.transpose().map(|_| digests)
            };
            let ended = self.env.unblock(work).await.and_then(|ended| ended);
            digests = ended.map_err(|error| self.disk(&error))?;
            at = end;
        }
        let [before, after] = digests.map(|digest| Bytes::from(digest.finalize().to_vec()));
        if conversion.0.is_empty() {
            return Ok((before.clone(), before));
        }
        Ok((before, after))
    }

    fn disk(&self, error: &std::io::Error) -> Failure {
        Failure::of_path(Code::BadTempDir, &self.temp_dir, error).effect("the copy is not finished")
    }
}

/// Files of other snapshots are below the moments of those, so that no two have the same name.
fn name_in_copy(folder: &str, path: &str) -> String {
    if let Some(name) = path.strip_prefix(folder) {
        return name.to_owned();
    }
    match folder_of(path) {
        Some((at, other)) => format!("{at}/{}", path.strip_prefix(&other[..]).unwrap_or(path)),
        None => path.strip_prefix(STATES_DIR).unwrap_or(path).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_all_folders_get_names_of_their_own() {
        let folder = "tikv-pitr/bases/9/";
        for (path, name) in [
            ("tikv-pitr/bases/9/run/a_write.sst", "run/a_write.sst"),
            ("tikv-pitr/bases/7/run/a_write.sst", "7/run/a_write.sst"),
            ("tikv-pitr/states/3-f/run/a.sst", "3-f/run/a.sst"),
            ("bases/5/1/2_3_default.sst", "5/1/2_3_default.sst"),
        ] {
            assert_eq!(name_in_copy(folder, path), name);
        }
    }
}
