//! Recognizes damage in the values that have no checksum, because their form is that of BR and TiKV.

use std::time::{Duration, UNIX_EPOCH};

use pitr_env::Clock;
use pitr_format::backup_meta::LogBackupMeta;
use pitr_format::catalog::LogStart;
use pitr_format::meta_index::position;
use pitr_format::object_name::{META_DIR, MetaName};
use pitr_format::{Ts, truncate_safepoint};
use pitr_storage::{Storage, StorageError};

/// Clocks differ by less than this.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(24 * 60 * 60);
/// Names that are listed to find one meta.
const LISTED_NAMES: usize = 16;

/// Whether a checkpoint lies far in the future, and nothing else in the archive comes near it. A checkpoint that is not in the future
/// takes no request.
///
/// `reached` is how far the log has come by its claim. It is zero without one, and then every checkpoint is possible: the clock may be
/// wrong, and an engine may have its own time scale.
pub async fn is_impossible_checkpoint(
    storage: &dyn Storage,
    clock: &dyn Clock,
    checkpoint: Ts,
    reached: Ts,
) -> Result<bool, StorageError> {
    let now = clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
    let near = checkpoint.earlier(MAX_CLOCK_OFFSET.as_millis() as u64);
    if reached.is_zero() || near <= reached || u128::from(near.physical_ms()) <= now.as_millis() {
        return Ok(false);
    }

    let after = position(near);
    let listed = storage.list_after(META_DIR, &after, LISTED_NAMES).await?;
    let is_confirmed = listed
        .iter()
        .filter_map(|listed| MetaName::parse(&listed.object.path).ok())
        .any(|name| name.flush_ts.max(name.max_ts) >= near);
    Ok(!is_confirmed)
}

/// Whether a number differs from its record in exactly one bit. Two timestamps that PD has issued almost never do.
pub fn is_flipped(stored: u64, recorded: u64) -> bool {
    (stored ^ recorded).count_ones() == 1
}

/// Whether `backupmeta` is that of the recorded log with one wrong bit, as opposed to that of another log.
pub(super) fn is_garbled_head(stored: &LogBackupMeta, recorded: &LogStart) -> bool {
    // A varint that has lost a continuation bit keeps only its low bits.
    let is_garbled = |stored: u64, recorded: u64| {
        let is_cut = stored < recorded
            && (stored ^ recorded).trailing_zeros() + stored.leading_zeros() >= 64;
        is_cut || is_flipped(stored, recorded)
    };

    if stored.start_ts == recorded.start_ts {
        is_garbled(stored.cluster_id, recorded.cluster_id)
    } else {
        stored.cluster_id == recorded.cluster_id
            && is_garbled(stored.start_ts.get(), recorded.start_ts.get())
    }
}

/// Whether the text of a truncate safepoint is the recorded one with one wrong bit.
pub(super) fn is_garbled_safepoint(stored: &[u8], recorded: Ts) -> bool {
    let text = truncate_safepoint::encode(recorded);
    let wrong_bits = stored
        .iter()
        .zip(text.bytes())
        .map(|(stored, recorded)| (stored ^ recorded).count_ones());
    stored.len() == text.len() && wrong_bits.sum::<u32>() == 1
}
