//! Reads the fields of a protobuf message in parts, because the metadata of a backup can list millions of files.

use bytes::{Buf, Bytes, BytesMut};
use pitr_failure::Failure;
use pitr_format::cipher::{DataKey, IV_LEN};
use pitr_format::sha256::Sha256;
use pitr_storage::{ObjectInfo, SharedStorage};
use prost::encoding::{WireType, decode_key, decode_varint};

const READ_BYTES: u64 = 4 << 20;
/// The key and the varint that begin a field.
const MAX_FIELD_HEADER: u64 = 15;
/// The largest entries are schemas with their statistics. BR begins another metadata file at this size.
const MAX_ENTRY_BYTES: u64 = 128 << 20;

/// The value of a field.
pub(super) enum Value {
    Number(u64),
    Message(Bytes),
}

/// A message in an object.
pub(super) struct Fields<'a> {
    storage: &'a SharedStorage,
    object: &'a ObjectInfo,
    /// Where the message begins in the object.
    start: u64,
    /// Where `buffer` ends in the object.
    fetched: u64,
    buffer: Bytes,
    cipher: Option<(&'a DataKey, [u8; IV_LEN])>,
    /// The hash of the plaintext so far, and its expected result.
    checksum: Option<(Sha256, &'a [u8])>,
}

impl<'a> Fields<'a> {
    /// The whole object, in plaintext.
    pub fn of(storage: &'a SharedStorage, object: &'a ObjectInfo) -> Self {
        Fields {
            storage,
            object,
            start: 0,
            fetched: 0,
            buffer: Bytes::new(),
            cipher: None,
            checksum: None,
        }
    }

    /// Decrypts the message, which begins at `start`.
    pub fn encrypted(mut self, key: &'a DataKey, iv: [u8; IV_LEN], start: u64) -> Self {
        self.cipher = Some((key, iv));
        self.start = start.min(self.object.size);
        self.fetched = self.start;
        self
    }

    /// Compares the plaintext with a SHA-256 after its last field.
    pub fn checked(mut self, sha256: &'a [u8]) -> Self {
        self.checksum = Some((Sha256::new(), sha256));
        self
    }

    /// Passes all numbers and the `wanted` messages to `visit`, with the number of their field. Returns false if the object is malformed
    /// or has another checksum, or as soon as `visit` does.
    pub async fn read(
        mut self,
        wanted: &[u32],
        mut visit: impl FnMut(u32, Value) -> bool,
    ) -> Result<bool, Failure> {
        while self.remaining() > 0 {
            self.fill(MAX_FIELD_HEADER).await?;
            let (Ok((field, wire_type)), Ok(number)) = (
                decode_key(&mut self.buffer),
                decode_varint(&mut self.buffer),
            ) else {
                return Ok(false);
            };

            let value = match wire_type {
                WireType::Varint => Value::Number(number),
                WireType::LengthDelimited if number <= self.remaining() => {
                    if !wanted.contains(&field) {
                        self.skip(number).await?;
                        continue;
                    }
                    if number <= MAX_ENTRY_BYTES {
                        self.fill(number).await?;
                    }
                    if self.buffered() < number {
                        return Ok(false);
                    }
                    Value::Message(self.buffer.split_to(number as usize))
                }
                _ => return Ok(false),
            };
            if !visit(field, value) {
                return Ok(false);
            }
        }
        Ok(self
            .checksum
            .is_none_or(|(hash, expected)| hash.finalize()[..] == *expected))
    }

    fn buffered(&self) -> u64 {
        self.buffer.len() as u64
    }

    fn remaining(&self) -> u64 {
        self.object.size - self.fetched + self.buffered()
    }

    /// Buffers at least `bytes`, or the rest of the object.
    async fn fill(&mut self, bytes: u64) -> Result<(), Failure> {
        if self.buffered() >= bytes || self.fetched == self.object.size {
            return Ok(());
        }
        let length = READ_BYTES.max(bytes - self.buffered());
        let end = self.object.size.min(self.fetched + length);
        let part = self
            .storage
            .get_range(&self.object.path, self.fetched..end)
            .await?;

        let mut joined = BytesMut::with_capacity(self.buffer.len() + part.len());
        joined.extend_from_slice(&self.buffer);
        joined.extend_from_slice(&part);
        let added = &mut joined[self.buffer.len()..];
        if let Some((key, iv)) = &self.cipher {
            key.encrypt(iv, self.fetched - self.start, added);
        }
        if let Some((hash, _)) = &mut self.checksum {
            hash.update(added);
        }
        (self.buffer, self.fetched) = (joined.freeze(), end);
        Ok(())
    }

    /// `bytes` must not exceed the rest of the object. They are fetched only for a checksum.
    async fn skip(&mut self, mut bytes: u64) -> Result<(), Failure> {
        while bytes > self.buffered() && self.fetched < self.object.size {
            bytes -= self.buffered();
            self.buffer = Bytes::new();
            if self.checksum.is_none() {
                self.fetched += bytes;
                return Ok(());
            }
            self.fill(1).await?;
        }
        self.buffer.advance(bytes.min(self.buffered()) as usize);
        Ok(())
    }
}
