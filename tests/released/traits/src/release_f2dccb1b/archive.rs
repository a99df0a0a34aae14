//! The trait of `pitr-archive`.

use bytes::Bytes;
use pitr_archive::fetch::FetchError;
use pitr_archive::stored::PieceSink;

/// Counts the bytes of an object.
pub struct ByteCounter(pub usize);

impl PieceSink for ByteCounter {
    type Error = FetchError;

    async fn take(&mut self, piece: Bytes) -> Result<(), FetchError> {
        self.0 += piece.len();
        Ok(())
    }
}
