//! What of a log a restore reads. Some small requests are enough to know it, however long the log is.

use std::path::PathBuf;

use pitr_archive::Archive;
use pitr_archive::coverage::ProofScope;
use pitr_archive::plan::plan_with_scope;
use pitr_format::EncodedRange;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::{Plan, Window};

use super::begin::Begin;
use super::failures::plan_failure;
use super::identity::RequestedTime;
use super::plan::{LogSource, LogState, RestorePlan};
use super::volume_restore::VolumeRename;
use crate::codes::Code;
use crate::failure::Failure;
use crate::ranges::{self, RawRange};
use crate::{base, completeness, raw_keys, rounded};

/// See the module.
pub struct ChosenLog {
    archive: Archive,
    /// The keys, and whether the log has others.
    ranges: Vec<RawRange>,
    is_narrowed: bool,
    log_only: bool,
    /// The snapshot with which the restore begins: with all files, and with those of the keys.
    whole_base: Option<Base>,
    base: Option<Base>,
    window: Window,
    requested: RequestedTime,
    volume: Option<VolumeRename>,
    rounded: Option<String>,
    completeness_cache: Option<PathBuf>,
    temp_dir: Option<PathBuf>,
}

impl ChosenLog {
    /// Resolves the moment, and chooses the snapshot with which a restore to it begins.
    pub async fn of(source: LogSource) -> Result<Self, Failure> {
        let LogSource {
            archive,
            point,
            now,
            log_only,
            base,
            volume,
            keys,
            completeness_cache,
            temp_dir,
        } = source;
        let rounded = rounded::warning(&archive, point.as_ref()).await;
        let logged = crate::archive::ranges_of(&archive.info).unwrap_or_default();
        let ranges = match &volume {
            Some(volume) => vec![logged_volume(volume, &logged, &archive.info.uri)?],
            None if keys.is_empty() => logged.clone(),
            None if base::has_all(&logged, &keys) => keys,
            None => return Err(not_logged(&keys, &logged, &archive.info.uri)),
        };
        let is_narrowed = ranges != logged;
        let begin = Begin { base, log_only };
        let (restored, whole_base) = begin.choose(&archive, &ranges, point.as_ref(), now).await?;
        let base = match &whole_base {
            Some(base) => Some(base_of(base, &archive, &ranges, is_narrowed).await?),
            None => None,
        };
        let base_ts = base.as_ref().map(|base| base.ts);
        // All other keys of the target are ignored.
        let is_part = is_narrowed || !ranges.iter().any(ranges::is_everything);
        let window = Window {
            start: base_ts,
            restored,
            ranges: if is_part {
                EncodedRange::of_user_keys(&ranges)
            } else {
                Vec::new()
            },
            log_only: log_only || base_ts.is_some(),
        };
        Ok(ChosenLog {
            archive,
            ranges,
            is_narrowed,
            log_only,
            whole_base,
            base,
            window,
            requested: RequestedTime::of(point.as_ref()),
            volume,
            rounded,
            completeness_cache,
            temp_dir,
        })
    }

    /// The archive.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// The snapshot with which the restore begins.
    pub fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }

    /// The times and keys.
    pub fn window(&self) -> &Window {
        &self.window
    }

    /// Reads the metadata of the log.
    pub async fn plan(self) -> Result<RestorePlan, Failure> {
        let restored = self.window.restored;
        let base_ts = self.base.as_ref().map(|base| base.ts);
        let (slices, scope) = if base_ts == Some(restored) {
            // Nothing of the log is needed. It may end before, or be damaged there.
            let uri = self.archive.info.uri.clone();
            let plan = Plan {
                ranges: self.window.ranges.clone(),
                ..Plan::of_snapshot(uri, restored, self.archive.env())
            };
            (plan, ProofScope::of_snapshot(restored))
        } else {
            let planning = plan_with_scope(&self.archive, &self.window, self.temp_dir.as_deref());
            planning.await.map_err(plan_failure)?
        };
        let cache = self.completeness_cache.as_deref();
        let mut completeness = completeness::look_within(&self.archive, &scope, cache).await?;
        if let Some(ts) = base_ts {
            completeness = completeness.since(ts);
        }
        if self.is_narrowed {
            completeness = completeness.within(&self.ranges);
        }
        let log = LogState {
            changes_only: self.log_only && !self.archive.info.proven_empty(),
            raw_keys: raw_keys::kept(self.archive.storage()).await,
            completeness,
            whole_base: self.whole_base.clone(),
            rounded: self.rounded.clone(),
            archive: self.archive.clone(),
        };
        Ok(RestorePlan {
            log: Some(log),
            ..self.with_slices(slices)
        })
    }

    /// The plan with slices that are known from before. Nothing is said of the state of the log.
    pub fn with_slices(self, slices: Plan) -> RestorePlan {
        RestorePlan {
            slices,
            storage: self.archive.storage().clone(),
            env: self.archive.env().clone(),
            base: self.base,
            restored: self.window.restored,
            requested: self.requested,
            volume: self.volume,
            log: None,
        }
    }
}

/// The part of a snapshot that the restore of these ranges of a log begins with.
async fn base_of(
    base: &Base,
    archive: &Archive,
    ranges: &[RawRange],
    is_narrowed: bool,
) -> Result<Base, Failure> {
    let meta = archive.info.backup_meta.as_ref();
    let source = meta.map(|meta| meta.cluster_id);
    if source != Some(base.cluster_id) {
        let what = format!(
            "the snapshot is of cluster {}, the log of {}",
            base.cluster_id,
            source.unwrap_or_default()
        );
        return Err(Failure::new(Code::OtherClustersArchive, what).at(base.storage.uri()));
    }
    base::refuse_fewer_keys(base, ranges).await?;
    let mut base = base.clone();
    base.ranges = EncodedRange::of_user_keys(ranges);
    if is_narrowed {
        narrow(&mut base, ranges);
    }
    Ok(base)
}

/// Leaves out other keys, and files without these.
pub(super) fn narrow(base: &mut Base, keys: &[RawRange]) {
    base.ranges = EncodedRange::of_user_keys(keys);
    base.files.retain(|file| {
        let held = (file.start_key.clone(), file.end_key.clone());
        ranges::overlap(keys, &held)
    });
}

fn not_logged(keys: &[RawRange], logged: &[RawRange], uri: &str) -> Failure {
    let what = format!("the log does not cover {}", ranges::show_all_as_text(keys));
    Failure::new(Code::OtherRanges, what)
        .at(uri)
        .effect("nothing is known of these keys")
        .action(format!(
            "choose keys among {}",
            ranges::show_all_as_text(logged)
        ))
}

/// The keys of the volume, if the log covers them.
fn logged_volume(
    volume: &VolumeRename,
    logged: &[RawRange],
    uri: &str,
) -> Result<RawRange, Failure> {
    let keys = volume.source();
    if base::has_all(logged, std::slice::from_ref(&keys)) {
        return Ok(keys);
    }
    let what = format!("the log does not cover the volume {:?}", volume.from);
    Err(Failure::new(Code::OtherRanges, what)
        .at(uri)
        .effect("nothing was written")
        .action("give the volume's path in its metadata URL, as `tikv-pitr volumes` shows it"))
}
