//! Writes the records of a new snapshot to files in its folder, and reads each file first as a restore would.

use std::fs::File as TempFile;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_archive::encryption::write_keys;
use pitr_catalog::snapshot_head::Head;
use pitr_catalog::volumes_read::is_mark;
use pitr_catalog::{Timeline, summary};
use pitr_failure::{Code, Failure};
use pitr_format::cipher::{DataKey, IV_LEN, derive_iv};
use pitr_format::digest::ScanDigest;
use pitr_format::file_digests::FileDigests;
use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::sha256::Sha256;
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_format::{Cf, Class, EncodedRange, Ts};
use pitr_proto::backup::File;
use pitr_reader::CheckedState;
use pitr_restore_worker::Env;
use pitr_restore_worker::restore::{KnownFiles, TableSummary, UnchangedFiles, summarize_table};
use pitr_restore_worker::sst::{SstFile, Tables};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_storage::{Payload, Segment, SharedStorage};
use uuid::Uuid;

/// Bytes that are hashed at a time.
const HASHED: usize = 1 << 20;

/// A folder that becomes a snapshot.
pub struct SnapshotFolder {
    /// The storage of the archive.
    pub storage: SharedStorage,
    /// The folder in it.
    pub folder: String,
    /// In the names of the files: two processes that make the same snapshot must not replace those of the other.
    pub run: Uuid,
    /// The time of the snapshot.
    pub at: Ts,
    /// Encrypts the files.
    pub key: Option<DataKey>,
    /// Supplies threads and memory.
    pub env: Env,
    /// Files of older snapshots that stay as they are. No new one may have their keys.
    pub unchanged: UnchangedFiles,
    /// The files that are uploaded so far.
    pub written: Mutex<Written>,
    /// What the files hold, for restores.
    pub known: KnownFiles,
}

impl SnapshotFolder {
    /// Begins a snapshot of `plan` in its own archive.
    pub fn new(plan: &CheckedState, folder: &str, key: Option<DataKey>) -> Self {
        SnapshotFolder {
            storage: plan.storage.clone(),
            folder: folder.to_owned(),
            run: plan.env.random.uuid(),
            at: plan.restored,
            key,
            env: plan.env.clone(),
            unchanged: UnchangedFiles::default(),
            written: Mutex::default(),
            known: summary::empty(),
        }
    }
}

/// Returns the key for a snapshot of `plan`. Fails without one if any of its data is encrypted.
pub async fn key_for(plan: &CheckedState) -> Result<Option<DataKey>, Failure> {
    let is_encrypted =
        plan.slices.reads.is_encrypted() || plan.base.iter().any(|base| base.decrypt.is_some());
    let keys = write_keys(plan.storage.as_ref(), plan.env.clock.as_ref(), is_encrypted).await?;
    Ok(keys.map(|keys| keys.snapshots))
}

/// Returns the head and the file list of a snapshot of `plan`.
pub fn metadata(
    timeline: &Timeline,
    plan: &CheckedState,
    files: Vec<File>,
    key: Option<&DataKey>,
) -> Result<(Head, SnapshotMeta), Failure> {
    let Some(logged) = timeline.info().backup_meta.as_ref() else {
        let what = "the archive does not identify its cluster";
        return Err(Failure::new(Code::UnknownLog, what).at(&timeline.info().uri));
    };
    let mut head = Head::new(logged.cluster_id, plan.restored, timeline.ranges());
    head.proves_r_keys = true;
    head.made_from = Some(plan.base.as_ref().map_or(0, |base| base.ts.get()));
    head.key_id = key.map(DataKey::id);
    let meta = SnapshotMeta {
        cluster_id: logged.cluster_id,
        cluster_version: logged.cluster_version.clone(),
        ts: plan.restored,
        files,
    };
    Ok((head, meta))
}

/// The new files of a snapshot.
#[derive(Default)]
pub struct Written {
    /// Their descriptions for the metadata.
    pub files: Vec<File>,
    /// What they show.
    pub digests: FileDigests,
    /// The same for all of them together.
    pub visible: ScanDigest,
}

/// A file that waits to be uploaded, as it was read back.
struct Described {
    summary: TableSummary,
    sha256: Bytes,
    content: Payload,
}

#[async_trait]
impl Target for SnapshotFolder {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        let region = |range| TargetRegion {
            range,
            handle: Arc::new(()),
        };
        let parts = self.unchanged.divide(range);
        Ok(parts.into_iter().map(region).collect())
    }

    async fn ingest(&self, _: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        let (start, end) =
            user_keys(ssts).map_err(|error| TargetError::new(Class::Permanent, error))?;
        let (mut files, mut summaries) = (Vec::new(), Vec::new());
        for sst in ssts {
            let (path, cf) = (sst.path.clone(), sst.cf);
            let iv = derive_iv(self.env.random.uuid().as_bytes());
            let encryption = self.key.clone().map(|key| (key, iv));
            let ended = self
                .env
                .unblock(move || describe(&path, cf, encryption))
                .await;
            let described = ended.map_err(|lost| lost.to_string()).and_then(|it| it);
            let Described {
                summary,
                sha256,
                content,
            } = described.map_err(|error| TargetError::new(Class::Permanent, error))?;
            // The same in each attempt. BR finds the file of the other column family by it. Without the data key, it would confirm a guess.
            let secret = self.key.as_ref().map_or(&[][..], DataKey::reveal);
            let start_hash = hex::encode(Sha256::digest([secret, &start[..]].concat()));
            let name = format!("{}/{start_hash}_{cf}.sst", self.run);
            let size = content.len();
            let path = format!("{}{name}", self.folder);
            let written = self.storage.put(&path, content).await;
            written.map_err(|error| TargetError::new(error.class(), error))?;
            let sums = summary.sums;
            summaries.push(summary);
            files.push(File {
                name,
                sha256,
                start_key: start.clone(),
                end_key: end.clone(),
                end_version: self.at.get(),
                crc64xor: sums.crc64xor,
                total_kvs: sums.values,
                total_bytes: sums.bytes,
                cf: cf.as_str().to_owned(),
                size,
                cipher_iv: Bytes::copy_from_slice(&iv),
                ..File::default()
            });
        }
        self.known.add_summarized(&files, &summaries);
        let mut written = self.written.lock();
        for (file, summary) in files.iter().zip(&summaries) {
            written.digests.add(&file.sha256, summary.sums.scan);
            written.visible.merge(&summary.sums.scan);
        }
        written.files.extend(files);
        Ok(())
    }
}

/// From the first key of these files up to the one behind the last.
fn user_keys(ssts: &[SstFile]) -> Result<(Bytes, Bytes), String> {
    let decode = |versioned: &Bytes| {
        let (encoded, _) = split_versioned(versioned).map_err(|error| error.to_string())?;
        let (key, _) = decode_prefix(encoded).map_err(|error| error.to_string())?;
        Ok::<_, String>(key)
    };
    let (mut first, mut last) = (None, Vec::new());
    for sst in ssts {
        let begin = decode(&sst.first)?;
        first = Some(first.map_or(begin.clone(), |known: Vec<u8>| known.min(begin)));
        last = last.max(decode(&sst.last)?);
    }
    last.push(0);
    Ok((first.unwrap_or_default().into(), last.into()))
}

/// Reads a file as a restore does, and returns it as it is stored.
fn describe(
    path: &Path,
    cf: Cf,
    encryption: Option<(DataKey, [u8; IV_LEN])>,
) -> Result<Described, String> {
    let table = Tables::rocks()
        .reader
        .open(path, &path.with_extension("open"))
        .map_err(|error| error.to_string())?;
    let summary = summarize_table(table.as_ref(), cf, is_mark)?;
    drop(table);
    let prepare = || -> std::io::Result<(TempFile, Bytes, u64)> {
        let mut file = TempFile::open(path)?;
        // Into another file: a failed upload is repeated with the same one.
        let mut encrypted = encryption
            .map(|it| tempfile::tempfile_in(path.parent().unwrap_or(path)).map(|file| (it, file)))
            .transpose()?;
        let (mut digest, mut size) = (Sha256::new(), 0);
        let mut buffer = vec![0; HASHED];
        loop {
            let length = file.read(&mut buffer)?;
            if length == 0 {
                return Ok((
                    encrypted.map_or(file, |(_, file)| file),
                    digest.finalize().to_vec().into(),
                    size,
                ));
            }
            let piece = &mut buffer[..length];
            if let Some(((key, iv), file)) = &mut encrypted {
                key.encrypt(iv, size, piece);
                file.write_all(piece)?;
            }
            digest.update(&piece);
            size += length as u64;
        }
    };
    let (file, sha256, size) = prepare().map_err(|error| error.to_string())?;
    Ok(Described {
        summary,
        sha256,
        content: Payload::new(vec![Segment::File {
            file: Arc::new(file),
            range: 0..size,
        }]),
    })
}
