//! Fetches a large slice in pieces, for a [`SliceStream`](pitr_format::slice::SliceStream).

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use pitr_env::Clock;
use pitr_proto::backup::CompressionType;
use pitr_storage::Storage;

use crate::fetch::decrypt::{SliceKeys, looks_decrypted};
use crate::fetch::{FetchError, damage_in, fetch};
use crate::slices::{Read, Slice};

/// Consecutive stored bytes of a slice.
pub struct Piece {
    /// The slice.
    pub slice: Arc<Slice>,
    /// Relative to the beginning of the slice.
    pub range: Range<u64>,
}

impl Piece {
    /// Returns whether a slice can be read in pieces. The first generation of the format has neither offsets nor compression.
    pub fn can_divide(slice: &Slice) -> bool {
        let info = &slice.info;
        info.compression_type() == CompressionType::Zstd
            && info.range_length > 0
            && info.range_offset.checked_add(info.range_length).is_some()
    }

    /// Returns the pieces of a slice that [can be divided](Piece::can_divide), in order.
    pub fn divide(slice: Slice, piece_bytes: u64) -> impl Iterator<Item = Piece> {
        let length = slice.info.range_length;
        let slice = Arc::new(slice);
        (0..length.div_ceil(piece_bytes)).map(move |number| {
            let start = number * piece_bytes;
            Piece {
                slice: Arc::clone(&slice),
                range: start..length.min(start.saturating_add(piece_bytes)),
            }
        })
    }

    /// Returns whether the slice ends with it.
    pub fn is_last(&self) -> bool {
        self.range.end == self.slice.info.range_length
    }

    /// Reads and decrypts it.
    pub async fn fetch(
        &self,
        storage: &dyn Storage,
        clock: &dyn Clock,
        attempts: u32,
    ) -> Result<Bytes, FetchError> {
        let Slice { object, info, .. } = self.slice.as_ref();
        let read = self.request(&self.range, Vec::new());
        let bytes = fetch(storage, clock, &read, attempts).await?;
        let Some(encryption) = &info.file_encryption_info else {
            return Ok(bytes);
        };

        let key = SliceKeys::new(storage, object).get(encryption).await?;
        let mut bytes = BytesMut::from(bytes);
        key.apply(&encryption.file_iv, self.range.start, &mut bytes)
            .map_err(|error| damage_in(&self.slice, &error))?;
        if self.range.start == 0 && !looks_decrypted(info, &bytes) {
            // Only the checksum of the whole slice distinguishes a wrong key from damage.
            let whole = self.request(&(0..info.range_length), vec![Slice::clone(&self.slice)]);
            fetch(storage, clock, &whole, attempts).await?;
        }
        Ok(bytes.freeze())
    }

    fn request(&self, range: &Range<u64>, slices: Vec<Slice>) -> Read {
        let offset = self.slice.info.range_offset;
        Read {
            object: self.slice.object.clone(),
            range: Some(offset + range.start..offset + range.end),
            slices,
        }
    }
}
