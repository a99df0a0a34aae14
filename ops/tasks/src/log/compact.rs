//! Sorts the log of an archive: `log compact`, and sidecars in the background.

use std::path::PathBuf;

use pitr_archive::sorted::pace::Limits;
use pitr_archive::sorted::{
    SortError, SortRequest, SortedReport, Unsorted, remove_useless, sort_next,
};
use pitr_archive::{Archive, Damage};
use pitr_catalog::meanwhile::Watch;
use pitr_failure::{Code, Failure, code_of, code_of_storage};
use pitr_format::object_name::{LOG_SUFFIX, META_DIR, ROOT_DIR, oldest_record};
use pitr_notation::time;
use schemars::JsonSchema;
use serde::Serialize;

/// Plaintext of a part. Its records and the part itself wait in the temporary directory.
pub const PART_BYTES: u64 = 256 << 20;
/// What sidecars take for worth a part: less than this is read as fast as it is.
pub const LEAST_BYTES: u64 = 16 << 20;
/// The same for a log with requested flushes, in which even this can be thousands of flushes.
pub const LEAST_PACED_BYTES: u64 = 2 << 20;

/// What was sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct CompactReport {
    /// The archive, without credentials.
    pub archive: String,
    /// Sorted parts that were made.
    pub parts: u64,
    /// Flushes whose records are in them.
    pub flushes: u64,
    /// Records in them.
    pub records: u64,
    /// Bytes of the log that were read.
    pub read_bytes: u64,
    /// Size of the new parts.
    pub stored_bytes: u64,
    /// Parts that were of no use any more, and were removed.
    pub removed_parts: u64,
    /// The newest flush that was sorted; absent if none was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<time::Shown>,
}

impl CompactReport {
    fn add(&mut self, part: &SortedReport) {
        self.parts += 1;
        self.flushes += part.flushes;
        self.records += part.records;
        self.read_bytes += part.read_bytes;
        self.stored_bytes += part.stored_bytes;
        let newest = self.until.as_ref().map_or(0, |until| until.tso);
        if part.until.get() > newest {
            self.until = Some(time::show(part.until));
        }
    }
}

/// Sorts everything up to the checkpoint that is not sorted yet. `progress` receives the number of flushes that are done, and of all.
pub async fn compact(
    archive: &Archive,
    temp_dir: PathBuf,
    limits: Limits,
    progress: impl Fn((u64, u64)),
) -> Result<CompactReport, Failure> {
    let Some(checkpoint) = archive.info.log_max else {
        let what =
            "the archive has no checkpoint, so it is unknown which part of the log is complete";
        return Err(Failure::new(Code::NoCheckpoint, what).at(&archive.info.uri));
    };
    let request = SortRequest {
        stores: None,
        looks_back: true,
        until: checkpoint,
        part_bytes: PART_BYTES,
        least_bytes: 0,
        temp_dir,
        limits,
    };
    let watch = Watch::of(archive).await?;
    let mut report = CompactReport {
        archive: archive.info.uri.clone(),
        removed_parts: remove_useless(archive.storage()).await?,
        ..CompactReport::default()
    };
    let sorting = async {
        let mut backlog = Backlog::find(archive, &request).await?;
        let total = backlog.unsorted.flushes();
        progress((0, total));
        while let Some(part) = backlog.sort_next(archive, &request).await? {
            report.add(&part);
            progress((total - backlog.unsorted.flushes(), total));
        }
        backlog.finish()
    };
    // What a truncation removed meanwhile is no damage.
    watch.explained(sorting.await).await?;
    Ok(report)
}

/// Makes parts until there is nothing left to sort. `made` hears of each.
pub async fn sort_all(
    archive: &Archive,
    request: &SortRequest,
    mut made: impl FnMut(&SortedReport),
) -> Result<(), Failure> {
    let mut backlog = Backlog::find(archive, request).await?;
    while let Some(part) = backlog.sort_next(archive, request).await? {
        made(&part);
    }
    backlog.finish()
}

/// The flushes that remain to be sorted.
pub struct Backlog {
    unsorted: Unsorted,
    /// The errors that have prevented a part.
    skipped: Vec<SortError>,
}

impl Backlog {
    /// Lists the flushes that a request selects.
    pub async fn find(archive: &Archive, request: &SortRequest) -> Result<Self, Failure> {
        let unsorted = Unsorted::find(archive.storage(), request).await?;
        Ok(Backlog::of(unsorted))
    }

    /// Of flushes that are known already.
    pub fn of(unsorted: Unsorted) -> Self {
        Backlog {
            unsorted,
            skipped: Vec::new(),
        }
    }

    /// Writes the next part, if there is one. A log file that is damaged or in an archive tier prevents only its own part.
    pub async fn sort_next(
        &mut self,
        archive: &Archive,
        request: &SortRequest,
    ) -> Result<Option<SortedReport>, Failure> {
        loop {
            match sort_next(archive, request, &mut self.unsorted).await {
                // Its meta has the data key, and the damage is reported with that.
                Err(SortError::Storage(error))
                    if error.is_of_key() && is_in_damaged_time(archive, &error.path) => {}
                Err(error) if is_of_one_object(&error) => self.skipped.push(error),
                result => return result.map_err(failure),
            }
        }
    }

    /// Returns the missing and damaged log files that were found so far. [`Backlog::finish`] no longer reports them.
    pub fn take_lost_files(&mut self) -> Vec<Damage> {
        let mut lost = Vec::new();
        for error in std::mem::take(&mut self.skipped) {
            match error {
                SortError::Damage(damage) if is_log_file(&damage.object) && !damage.is_newer() => {
                    lost.push(damage);
                }
                other => self.skipped.push(other),
            }
        }
        lost
    }

    /// Fails with the first error that has prevented a part.
    pub fn finish(self) -> Result<(), Failure> {
        match self.skipped.into_iter().next() {
            Some(error) => Err(failure(error)),
            None => Ok(()),
        }
    }
}

/// A damaged meta may give the name of a log file another ending.
fn is_log_file(path: &str) -> bool {
    path.ends_with(LOG_SUFFIX) || (path.starts_with(ROOT_DIR) && !path.starts_with(META_DIR))
}

fn is_in_damaged_time(archive: &Archive, log_file: &str) -> bool {
    let at = oldest_record(log_file);
    let mut times = archive
        .catalog()
        .damage
        .iter()
        .filter_map(|it| it.log_times());
    is_log_file(log_file) && times.any(|(after, up_to)| (after..=up_to).contains(&at))
}

/// Whether other flushes may be sorted despite this error.
fn is_of_one_object(error: &SortError) -> bool {
    match error {
        SortError::Damage(_) => true,
        SortError::Storage(error) => error.is_archived(),
        _ => false,
    }
}

/// Why nothing was sorted. The log is as it was, so no restore is concerned.
fn failure(error: SortError) -> Failure {
    let code = match &error {
        SortError::Damage(_) => Code::ArchiveDamaged,
        SortError::Storage(error) => code_of_storage(error),
        SortError::Merge(_) | SortError::TempDir { .. } => Code::BadTempDir,
        other => code_of(other.class()),
    };
    Failure::from_error(code, &error)
        .effect("the log is unchanged, and previously sorted parts are retained")
}
