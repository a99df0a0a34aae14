//! The keys and times that a log has to cover.

use pitr_format::{EncodedRange, Ts};

use crate::open::ArchiveInfo;

/// The ranges that a log covers, encoded, if the archive says it: one that `br log start` began does not.
pub fn ranges_of(info: &ArchiveInfo) -> Option<Vec<EncodedRange>> {
    let probe = info.start_probe.as_ref()?;
    Some(EncodedRange::of_user_keys(&probe.ranges))
}

/// Begin of the log, or the end of what was truncated.
pub(super) fn begin_of(info: &ArchiveInfo) -> Option<Ts> {
    let probe = info.start_probe.as_ref().map(|probe| probe.start_ts);
    let meta = info.backup_meta.as_ref().map(|meta| meta.start_ts);
    Some(meta.or(probe)?.max(info.truncate_safepoint))
}
