//! Restores into a RocksDB directory, with the column families and keys of a TiKV: for engines that are no TiKV, and to try a restore
//! out without a cluster.

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use pitr_archive::coverage::Completeness;
use pitr_buckets::json;
use pitr_buckets::storage::{is_confidential, private_files};
use pitr_failure::{Advice, Code, Failure};
use pitr_format::{EncodedRange, tidb_keys};
use pitr_notation::time;
use pitr_reader::tidb::{DdlReport, unreadable};
use pitr_reader::{CheckedState, LogSource, Purpose, Writing};
use pitr_restore_worker::Progress;
use pitr_restore_worker::browse::versions_of;
use pitr_restore_worker::digest::quick_digest;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::target::EngineTarget;
use schemars::JsonSchema;
use serde::Serialize;

use super::identity::Identity;
use super::pipeline::{Options, refuse_nothing};

/// The [`Identity`] of a restore that is not complete, in its directory.
const NOTE: &str = "unfinished-restore.json";
/// The same once the directory has been compared with the archive.
const COMPLETED_NOTE: &str = "completed-restore.json";

/// What was restored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RestoredDirectory {
    /// The archive, without credentials.
    pub archive: String,
    /// The RocksDB.
    pub directory: String,
    /// Changes up to this, inclusive, were restored.
    pub restored: time::Shown,
    /// Records written.
    pub records_written: u64,
    /// Their bytes.
    pub bytes_written: u64,
    /// Time of the restore without the comparison.
    pub seconds: f64,
    /// Digest over what a reader sees at the restored time.
    pub scan_digest: String,
    /// Keys that such a reader sees.
    pub keys: u64,
    /// Whether the directory shows what the archive holds, and that is proven to be exact.
    pub verified: bool,
    /// Whether the archive holds every change up to the restored time.
    pub completeness: Completeness,
    /// Why the restore is no success, although everything was written.
    #[serde(skip)]
    pub problem: Option<Failure>,
    /// The DDL jobs of TiDB that affect the restore; absent without TiDB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tidb: Option<DdlReport>,
    /// What must be read before the directory is used.
    pub warnings: Vec<Advice>,
}

/// Restores a log into a new directory, or again into one in which the same restore was interrupted.
pub async fn restore(
    source: LogSource,
    directory: &Path,
    options: &Options,
    progress: Arc<Progress>,
) -> Result<RestoredDirectory, Failure> {
    let note = fs::read(directory.join(NOTE)).ok();
    let begun = note.and_then(|note| serde_json::from_slice(&note).ok());
    let mut plan = Identity::open_after(begun.as_ref(), &source).await?;
    refuse_nothing(&plan, options).await?;
    loop {
        match write(&mut plan, directory, options, progress.clone()).await {
            Err(failure)
                if begun.is_none()
                    && !progress.target_touched()
                    && plan.found_damaged_snapshot() =>
            {
                plan = source.reopen(plan, failure).await?;
                // The engine has no data yet, so the directory can be that of this restore instead.
                write_note(directory, &Identity::of(&plan, options.versions))?;
            }
            ended => return ended,
        }
    }
}

async fn write(
    plan: &mut CheckedState,
    directory: &Path,
    options: &Options,
    progress: Arc<Progress>,
) -> Result<RestoredDirectory, Failure> {
    let note = begin(directory, &Identity::of(plan, options.versions))?;
    let bad = |error: &dyn Display| Failure::of_path(Code::BadTargetDirectory, directory, error);
    let is_private = is_confidential(&plan.storage);
    if is_private {
        private_files::restrict(directory).map_err(|error| bad(&error))?;
    }
    let engine = Arc::new(RocksEngine::open(directory).map_err(|error| bad(&error))?);
    let target = EngineTarget::new(engine.clone(), plan.env.spawner.clone());
    let worker = plan.worker_options(options.temp_dir.clone());
    let writing = Writing {
        versions: options.versions,
        is_durable: true,
        ..Writing::default()
    };
    let began = Instant::now();
    let report = plan
        .write_to(&target, writing, worker, progress)
        .await?
        .report;
    let seconds = began.elapsed().as_secs_f64();
    let at = plan.restored;
    let reading = move || {
        let has_tidb = versions_of(engine.as_ref(), &tidb_keys::schema_version(), at).next();
        let digest = quick_digest(engine.as_ref(), &EncodedRange::ALL, at);
        (digest, has_tidb.is_some())
    };
    let (read, has_tidb) = plan.env.unblock(reading).await.map_err(Failure::internal)?;
    let seen = read.map_err(|error| bad(&error))?;
    if Some(seen) != report.expected_scan.quick() {
        let what = "the contents of the directory differ from the archive";
        return Err(Failure::of_path(Code::TargetDiffers, directory, what));
    }
    if is_private {
        // RocksDB must not create or delete files meanwhile.
        drop(target);
        private_files::restrict_files_in(directory).map_err(|error| bad(&error))?;
    }
    fs::rename(note, directory.join(COMPLETED_NOTE)).map_err(|error| bad(&error))?;
    if has_tidb {
        let examined = plan.examine_ddl(&options.temp_dir).await;
        examined.map_err(|failure| unreadable(&failure))?;
    }
    let trust = plan.trust(Purpose::Keys);
    Ok(RestoredDirectory {
        archive: plan.slices.uri.clone(),
        directory: directory.display().to_string(),
        restored: time::show(at),
        records_written: report.written,
        bytes_written: report.written_bytes,
        seconds,
        scan_digest: report.expected_scan.to_string(),
        keys: seen.count(),
        verified: trust.is_exact(),
        completeness: plan.completeness(),
        problem: trust.require().err(),
        tidb: plan.ddl().cloned(),
        warnings: plan.warnings().iter().map(Advice::from).collect(),
    })
}

/// Notes in the directory what it is going to be, so that nobody takes a part for everything. Fails if it holds something else.
fn begin(directory: &Path, asked: &Identity) -> Result<PathBuf, Failure> {
    let failed = |what: String| Failure::of_path(Code::BadTargetDirectory, directory, what);
    fs::create_dir_all(directory).map_err(|error| failed(error.to_string()))?;
    let note = directory.join(NOTE);
    match fs::read(&note) {
        Ok(found) => {
            // Older versions stored only the subject.
            let begun = serde_json::from_slice(&found).or_else(|_| {
                let subject = serde_json::from_slice(&found);
                subject.map(|subject| Identity::without_scope(asked.archive.clone(), subject))
            });
            let difference = match begun {
                Ok(begun) => begun.difference(asked),
                Err(error) => Some(format!("{NOTE} cannot be read: {error}")),
            };
            return difference.map_or(Ok(note), |difference| {
                Err(failed(format!(
                    "another restore into this directory was interrupted: {difference}"
                )))
            });
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(failed(error.to_string())),
    }
    let completed = fs::read(directory.join(COMPLETED_NOTE)).unwrap_or_default();
    if let Ok(completed) = serde_json::from_slice::<Identity>(&completed) {
        return Err(failed(format!(
            "the directory is not empty: a restore of {} to {} was already completed there, and matched the archive",
            completed.archive,
            time::line(completed.restored())
        )));
    }
    let mut entries = fs::read_dir(directory).map_err(|error| failed(error.to_string()))?;
    if entries.next().is_some() {
        return Err(failed("the directory is not empty".to_owned()));
    }
    write_note(directory, asked)?;
    Ok(note)
}

fn write_note(directory: &Path, identity: &Identity) -> Result<(), Failure> {
    fs::write(directory.join(NOTE), json::encode(identity)).map_err(|error| {
        Failure::from_error(Code::BadTargetDirectory, &error).at(directory.display().to_string())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Subject;

    #[test]
    fn both_forms_of_the_note_admit_only_the_same_restore() {
        let identity = |restored_ts| {
            let subject = Subject {
                source_cluster: 7,
                start_ts: 1,
                restored_ts,
                snapshot_ts: 0,
                newest_only: true,
            };
            Identity::without_scope("s3://bucket/log".to_owned(), subject)
        };
        let directory = tempfile::tempdir().unwrap();
        let note = begin(directory.path(), &identity(2)).unwrap();
        let older = r#"{"source_cluster":7,"start_ts":1,"restored_ts":2,"snapshot_ts":0,"newest_only":true}"#;
        for text in [fs::read(&note).unwrap(), older.into()] {
            fs::write(&note, text).unwrap();
            begin(directory.path(), &identity(2)).unwrap();
            let refusal = begin(directory.path(), &identity(3)).unwrap_err();
            assert!(
                refusal.what.contains("a different point in time"),
                "{}",
                refusal.what
            );
        }
    }
}
