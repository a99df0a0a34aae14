//! Gives keys that begin with `r` regions of their own.
//!
//! Most writes to such a key end all subscriptions of its region, whichever keys they cover, so the other keys of a busy region would
//! never be captured. The check runs whenever such a region is subscribed, and therefore after each of these writes and after a merge.
//! A cluster without such keys is never changed.

use pitr_format::{EncodedKey, r_keys};

use super::reader::{ReadError, RegionReader};
use crate::kv::KvClient;

/// Splits the region at the bounds of the range, if it has records in that range.
pub(super) async fn run(reader: RegionReader) {
    let region = reader.region.meta.id;
    match has_r_keys(&reader).await {
        Ok(true) => {}
        Ok(false) => return,
        Err(error) => {
            return tracing::debug!(region, %error, "cannot search for keys that begin with `r`");
        }
    }
    let mut bounds = vec![r_keys::START, r_keys::END];
    bounds.retain(|key| {
        reader
            .region
            .range()
            .contains(EncodedKey::encode(key).as_bytes())
    });
    match KvClient::with_stores(reader.stores).split(&bounds).await {
        Ok(_) => tracing::info!(
            region,
            "split the region to separate the keys that begin with `r`"
        ),
        Err(error) => tracing::warn!(
            region,
            %error,
            "cannot split the region, so writes to keys that begin with `r` delay the checkpoint; retrying after the next one"
        ),
    }
}

async fn has_r_keys(reader: &RegionReader) -> Result<bool, ReadError> {
    let Some(range) = reader.region.range().intersect(&r_keys::range()) else {
        return Ok(false);
    };
    // Locks come first, because a commit moves the record from there to `write`. RawKV data is in `default`.
    for cf in ["lock", "write", "default"] {
        if reader.count(cf, &range, 1).await? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}
