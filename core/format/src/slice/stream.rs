//! Decompresses and verifies a slice that is too large to be held in memory.

use pitr_proto::backup::DataFileInfo;
use zstd::zstd_safe::{DCtx, InBuffer, OutBuffer};

use super::verify::{RecordCheck, SliceError, verify_hash};
use crate::compress::{CompressError, zstd_error};
use crate::record::RecordIter;
use crate::sha256::Sha256;

/// The least room for the plaintext of one step.
const STEP_BYTES: usize = 256 << 10;

/// Makes the checks of [`verify_slice`](super::verify_slice) on a zstd slice that arrives in decrypted pieces. Its records may be
/// damaged until [`SliceStream::finish`] has succeeded.
pub struct SliceStream {
    info: DataFileInfo,
    decoder: DCtx<'static>,
    is_frame_complete: bool,
    /// The records that were returned last, followed by the beginning of the next one.
    buffer: Vec<u8>,
    returned_bytes: usize,
    plain_bytes: u64,
    hash: Sha256,
    records: RecordCheck,
}

impl SliceStream {
    /// `limit` caps the plaintext.
    pub fn new(info: &DataFileInfo, limit: u64) -> Result<Self, SliceError> {
        let length = info.length;
        if length > limit {
            return Err(SliceError::TooLarge { length, limit });
        }
        Ok(SliceStream {
            info: info.clone(),
            decoder: DCtx::create(),
            is_frame_complete: false,
            buffer: Vec::new(),
            returned_bytes: 0,
            plain_bytes: 0,
            hash: Sha256::new(),
            records: RecordCheck::default(),
        })
    }

    /// Consumes part of a piece, and returns the next whole records. Returns `None` when it needs the next piece.
    pub fn next_records(&mut self, piece: &mut &[u8]) -> Result<Option<&[u8]>, SliceError> {
        self.buffer.drain(..self.returned_bytes);
        self.returned_bytes = 0;
        while !self.is_frame_complete {
            let added = self.decompress(piece)?;
            self.returned_bytes = length_of_whole_records(&self.buffer);
            if self.returned_bytes > 0 {
                let records = &self.buffer[..self.returned_bytes];
                self.records.add(&self.info, records)?;
                return Ok(Some(records));
            }
            if added == 0 && piece.is_empty() {
                break;
            }
        }
        match piece.len() {
            0 => Ok(None),
            trailing => Err(CompressError::Trailing(trailing).into()),
        }
    }

    /// Checks the slice as a whole, after its last piece.
    pub fn finish(mut self) -> Result<(), SliceError> {
        if !self.is_frame_complete {
            return Err(CompressError::Truncated("block").into());
        }
        if self.plain_bytes != self.info.length {
            return Err(self.wrong_length());
        }
        verify_hash(&self.info, self.hash.finalize())?;
        self.records
            .add(&self.info, &self.buffer[self.returned_bytes..])?;
        self.records.finish(&self.info)
    }

    /// Appends plaintext to the buffer, and returns how much.
    fn decompress(&mut self, piece: &mut &[u8]) -> Result<usize, SliceError> {
        let start = self.buffer.len();
        self.buffer.reserve(STEP_BYTES);
        let mut input = InBuffer::around(piece);
        let mut output = OutBuffer::around_pos(&mut self.buffer, start);
        let remaining = self.decoder.decompress_stream(&mut output, &mut input);
        self.is_frame_complete = remaining.map_err(zstd_error)? == 0;
        *piece = &piece[input.pos()..];

        let added = &self.buffer[start..];
        self.hash.update(added);
        self.plain_bytes += added.len() as u64;
        if self.plain_bytes > self.info.length {
            return Err(self.wrong_length());
        }
        Ok(added.len())
    }

    fn wrong_length(&self) -> SliceError {
        let expected = self.info.length;
        CompressError::Length { expected }.into()
    }
}

fn length_of_whole_records(plain: &[u8]) -> usize {
    let mut records = RecordIter::new(plain);
    let mut length = 0;
    while let Some(Ok(_)) = records.next() {
        length = records.offset();
    }
    length
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slice::{SealedSlice, SliceBuilder, SliceId, verify_slice};
    use crate::{Cf, EncodedKey, KvRecord, OpKind, RecordBatch, Ts};

    fn slice(value_lengths: &[usize]) -> SealedSlice {
        let mut builder = SliceBuilder::new(SliceId {
            table_id: 0,
            region_id: 1,
            cf: Cf::Default,
            op: OpKind::Put,
            is_meta: false,
        });
        for (number, length) in value_lengths.iter().enumerate() {
            let key = EncodedKey::encode(&number.to_be_bytes()).at(Ts::new(5));
            let record = KvRecord {
                cf: Cf::Default,
                op: OpKind::Put,
                key: key.into_bytes(),
                value: vec![number as u8; *length].into(),
            };
            let batch = RecordBatch::of([&record]).unwrap();
            builder.append(batch.iter().next().unwrap()).unwrap();
        }
        builder.seal().unwrap()
    }

    /// Returns the plaintext, and the largest part of it that was returned at once.
    fn read(
        info: &DataFileInfo,
        stored: &[u8],
        piece_bytes: usize,
    ) -> Result<(Vec<u8>, usize), SliceError> {
        let mut stream = SliceStream::new(info, u64::MAX)?;
        let mut plain = Vec::new();
        let mut largest = 0;
        for mut piece in stored.chunks(piece_bytes) {
            while let Some(records) = stream.next_records(&mut piece)? {
                plain.extend(records);
                largest = largest.max(records.len());
            }
        }
        stream.finish()?;
        Ok((plain, largest))
    }

    #[test]
    fn pieces_of_any_size_give_the_plaintext_in_small_parts() {
        for (lengths, most) in [
            (vec![1000; 5000], 3 * STEP_BYTES),
            (vec![1, 2 << 20, 1], 3 << 20),
        ] {
            let slice = slice(&lengths);
            let expected = verify_slice(&slice.info, &slice.stored, u64::MAX).unwrap();
            for piece_bytes in [1, 100, usize::MAX] {
                let (plain, largest) = read(&slice.info, &slice.stored, piece_bytes).unwrap();
                assert!(plain == expected);
                assert!(largest <= most, "{largest}");
            }
        }
    }

    #[test]
    fn damage_is_refused_and_never_changes_the_plaintext() {
        let SealedSlice { info, stored, .. } = slice(&[10, 300, 20]);
        let intact = read(&info, &stored, 7).unwrap().0;
        for at in 0..stored.len() {
            assert!(read(&info, &stored[..at], 7).is_err());
            let mut damaged = stored.to_vec();
            damaged[at] ^= 1;
            // Some bits of the header have no effect on the result.
            if let Ok((plain, _)) = read(&info, &damaged, 7) {
                assert_eq!(plain, intact);
            }
        }
        assert!(read(&info, &[&stored[..], &stored].concat(), 7).is_err());

        let lies: [fn(&mut DataFileInfo); 6] = [
            |info| info.length += 1,
            |info| info.length -= 1,
            |info| info.sha256 = vec![0; 32].into(),
            |info| info.number_of_entries += 1,
            |info| info.crc64xor ^= 1,
            |info| info.max_ts -= 1,
        ];
        for lie in lies {
            let mut info = info.clone();
            lie(&mut info);
            assert!(read(&info, &stored, 7).is_err());
        }
    }
}
