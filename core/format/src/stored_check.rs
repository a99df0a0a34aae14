//! Compares the bytes of an object with the digests in its metadata, piece by piece and without a key.
//!
//! Encrypted slices and snapshot files have a digest of their stored bytes. Other slices only have one of their plaintext, so they are
//! decompressed on the way.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use pitr_proto::backup::{CompressionType, DataFileInfo};
use zstd::stream::raw::{Decoder, Operation as _};

use crate::sha256::Sha256;

/// Plaintext that is hashed at a time.
const BUFFER_LEN: usize = 128 << 10;

/// Why the bytes are not those of the metadata.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the data at offset {offset} {what}")]
pub struct StoredCheckError {
    offset: u64,
    what: String,
}

/// A part of an object that has a digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// An end of `u64::MAX` is that of the object.
    range: Range<u64>,
    sha256: Bytes,
    /// The length after decompression, if the digest is of that.
    plain_len: Option<u64>,
}

impl Extent {
    /// A whole object.
    pub fn of_object(sha256: Bytes) -> Self {
        Extent {
            range: 0..u64::MAX,
            sha256,
            plain_len: None,
        }
    }

    /// A slice; `None` if its writer recorded no digest that can be checked without a key.
    pub fn of_slice(info: &DataFileInfo) -> Option<Self> {
        let is_compressed = info.compression_type() == CompressionType::Zstd;
        let (sha256, plain_len) = match &info.file_encryption_info {
            Some(encryption) => (&encryption.checksum, None),
            None => (&info.sha256, is_compressed.then_some(info.length)),
        };
        let range = match info.range_length {
            0 => 0..u64::MAX,
            length => info.range_offset..info.range_offset.saturating_add(length),
        };
        (!sha256.is_empty()).then(|| Extent {
            range,
            sha256: Bytes::copy_from_slice(sha256),
            plain_len,
        })
    }
}

/// The check of one object.
pub struct StoredCheck {
    extents: VecDeque<Extent>,
    offset: u64,
    hash: Sha256,
    plain_len: u64,
    has_frame_ended: bool,
    decoder: Option<(Decoder<'static>, Vec<u8>)>,
}

impl StoredCheck {
    /// Bytes outside of the extents are not checked.
    pub fn new(mut extents: Vec<Extent>) -> Self {
        extents.sort_by_key(|extent| extent.range.start);
        extents.dedup();
        StoredCheck {
            extents: extents.into(),
            offset: 0,
            hash: Sha256::new(),
            plain_len: 0,
            has_frame_ended: false,
            decoder: None,
        }
    }

    /// Takes the next bytes of the object.
    pub fn update(&mut self, mut bytes: &[u8]) -> Result<(), StoredCheckError> {
        while !bytes.is_empty() {
            let Some(extent) = self.extents.front() else {
                return Ok(());
            };
            let (is_inside, end, limit) = (
                extent.range.start <= self.offset,
                extent.range.end,
                extent.plain_len,
            );
            let boundary = if is_inside { end } else { extent.range.start };
            let length = boundary.saturating_sub(self.offset).min(bytes.len() as u64);
            let (part, rest) = bytes.split_at(length as usize);
            match (is_inside, limit) {
                (true, Some(limit)) => self
                    .decompress(part, limit)
                    .map_err(|error| self.error(format!("does not decompress: {error}")))?,
                (true, None) => self.hash.update(part),
                (false, _) => {}
            }
            (bytes, self.offset) = (rest, self.offset + length);
            if is_inside && self.offset >= end {
                self.close_extent()?;
            }
        }
        Ok(())
    }

    /// To be called after the last byte.
    pub fn finish(mut self) -> Result<(), StoredCheckError> {
        if self
            .extents
            .front()
            .is_some_and(|extent| extent.range == (0..u64::MAX))
        {
            self.close_extent()?;
        }
        match self.extents.front() {
            Some(_) => Err(self.error("is missing: the object is truncated".to_owned())),
            None => Ok(()),
        }
    }

    fn decompress(&mut self, mut input: &[u8], limit: u64) -> std::io::Result<()> {
        let (decoder, buffer) = match &mut self.decoder {
            Some(created) => created,
            none => none.insert((Decoder::new()?, vec![0; BUFFER_LEN])),
        };
        loop {
            if self.has_frame_ended {
                return Err(std::io::Error::other("bytes follow the end of its frame"));
            }
            let status = decoder.run_on_buffers(input, buffer)?;
            self.has_frame_ended = status.remaining == 0;
            self.hash.update(&buffer[..status.bytes_written]);
            self.plain_len += status.bytes_written as u64;
            if self.plain_len > limit {
                return Err(std::io::Error::other("it is longer than its metadata says"));
            }
            input = &input[status.bytes_read..];
            if input.is_empty() && (self.has_frame_ended || status.bytes_written < buffer.len()) {
                return Ok(());
            }
        }
    }

    fn close_extent(&mut self) -> Result<(), StoredCheckError> {
        let found = std::mem::take(&mut self.hash).finalize();
        if self
            .extents
            .front()
            .is_some_and(|extent| extent.sha256[..] != found[..])
        {
            return Err(self.error("does not have the SHA-256 of its metadata".to_owned()));
        }
        // A damaged frame header can leave the plaintext intact, but restores reject the frame.
        if !self.has_frame_ended
            && self
                .extents
                .front()
                .is_some_and(|extent| extent.plain_len.is_some())
        {
            return Err(self.error("does not decompress: its frame is incomplete".to_owned()));
        }
        self.extents.pop_front();
        (self.plain_len, self.has_frame_ended) = (0, false);
        Ok(())
    }

    fn error(&self, what: String) -> StoredCheckError {
        let offset = self
            .extents
            .front()
            .map_or(self.offset, |extent| extent.range.start);
        StoredCheckError { offset, what }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compress::{compress, decompress};

    /// Two compressed slices with a stray byte between them.
    fn object() -> (Vec<u8>, Vec<Extent>) {
        let (mut bytes, mut extents) = (Vec::new(), Vec::new());
        for plain in [b"abc".repeat(100_000), b"short".to_vec()] {
            let stored = compress(&plain).unwrap();
            extents.extend(Extent::of_slice(&DataFileInfo {
                sha256: Sha256::digest(&plain).to_vec().into(),
                length: plain.len() as u64,
                range_offset: bytes.len() as u64 + 1,
                range_length: stored.len() as u64,
                compression_type: CompressionType::Zstd as i32,
                ..DataFileInfo::default()
            }));
            bytes.push(0);
            bytes.extend(stored);
        }
        (bytes, extents)
    }

    fn check(bytes: &[u8], extents: &[Extent], piece: usize) -> Result<(), StoredCheckError> {
        let mut check = StoredCheck::new(extents.to_vec());
        bytes
            .chunks(piece)
            .try_for_each(|piece| check.update(piece))?;
        check.finish()
    }

    #[test]
    fn pieces_of_any_size_pass_and_every_truncation_fails() {
        let (bytes, extents) = object();
        for piece in 1..=bytes.len() {
            check(&bytes, &extents, piece).unwrap();
            check(&bytes[..piece - 1], &extents, 7).unwrap_err();
        }
    }

    #[test]
    fn no_changed_byte_passes_that_a_restore_rejects() {
        let (intact, extents) = object();
        for (position, bit) in
            (0..intact.len()).flat_map(|position| (0..8).map(move |bit| (position, bit)))
        {
            let mut bytes = intact.clone();
            bytes[position] ^= 1 << bit;
            let is_readable = extents.iter().all(
                |Extent {
                     range, plain_len, ..
                 }| {
                    decompress(
                        &bytes[range.start as usize..range.end as usize],
                        plain_len.unwrap(),
                    )
                    .is_ok()
                },
            );
            assert!(
                is_readable || check(&bytes, &extents, 5).is_err(),
                "bit {bit} of byte {position}"
            );
        }
    }

    #[test]
    fn changed_content_fails() {
        let (mut bytes, extents) = object();
        let whole = [Extent::of_object(Sha256::digest(&bytes).to_vec().into())];
        check(&bytes, &whole, 5).unwrap();
        let literal = bytes
            .windows(5)
            .position(|window| window == b"short")
            .unwrap();
        bytes[literal] ^= 1;
        check(&bytes, &extents, 5).unwrap_err();
        check(&bytes, &whole, 5).unwrap_err();
    }
}
