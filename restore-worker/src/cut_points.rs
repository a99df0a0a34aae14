//! Where sorted records can be divided into parts of one size, without writing them.

use bytes::Bytes;
use pitr_archive::merge::{MergeStream, SortError};
use pitr_format::key::TS_LEN;

use crate::join::SortedRecords;

/// The encoded keys at which parts of about `bytes` bytes begin, but for the first part. All versions of a key stay together.
pub(crate) fn cut_points(records: &SortedRecords, bytes: u64) -> Result<Vec<Bytes>, SortError> {
    let (mut default, mut write) = (records.default.stream()?, records.write.stream()?);
    let (mut points, mut sum, mut key) = (Vec::new(), 0, Vec::new());
    while let Some(next) = [&default, &write].into_iter().filter_map(next_key).min() {
        key.clear();
        key.extend_from_slice(next);
        let of_key = skip(&mut default, &key)? + skip(&mut write, &key)?;
        if sum > 0 && sum + of_key > bytes {
            points.push(Bytes::copy_from_slice(&key));
            sum = 0;
        }
        sum += of_key;
    }
    Ok(points)
}

fn next_key<'a>(stream: &'a MergeStream<'_>) -> Option<&'a [u8]> {
    let key = stream.peek()?.key;
    Some(&key[..key.len().saturating_sub(TS_LEN)])
}

/// Passes over the records of a key, and returns their bytes.
fn skip(stream: &mut MergeStream<'_>, key: &[u8]) -> Result<u64, SortError> {
    let mut bytes = 0;
    while next_key(stream) == Some(key) {
        bytes += stream
            .peek()
            .map_or(0, |entry| entry.key.len() + entry.value.len());
        stream.advance()?;
    }
    Ok(bytes as u64)
}
