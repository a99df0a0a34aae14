//! The records of log slices, in any order.

use bytes::Bytes;
use pitr_format::record::RecordIter;
use pitr_proto::backup::FileType;

use crate::damage::Damage;
use crate::fetch::open_slice;
use crate::slices::{MAX_SLICE_BYTES, Read, Slice};

/// Whether it has records that restores read; see [`crate::plan`].
pub fn is_read(slice: &Slice) -> bool {
    slice.info.r#type != FileType::Delete as i32
}

/// Proves the slices of a request and shows their records.
pub fn for_each<E: From<Damage>>(
    read: &Read,
    bytes: &Bytes,
    mut show: impl FnMut(&Slice, &[u8], &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    for slice in &read.slices {
        let plain = open_slice(read, slice, bytes, MAX_SLICE_BYTES)?;
        for record in RecordIter::new(&plain) {
            let (key, value) = record.map_err(|e| Damage::new(&slice.object, e))?;
            show(slice, key, value)?;
        }
    }
    Ok(())
}
