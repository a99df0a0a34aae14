//! The only code that writes to a spill file.

use std::borrow::Borrow;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use super::cipher::FileKey;

/// Bytes that are encrypted and written at a time.
const BUFFER: usize = 64 << 10;

/// Buffers, encrypts and writes one stream. It must not be used after an error.
pub(super) struct EncryptingWriter<F> {
    file: F,
    /// The offset of the stream in the file.
    start: u64,
    key: FileKey,
    stream: u64,
    written: u64,
    buffer: Vec<u8>,
}

impl<F: Borrow<File>> EncryptingWriter<F> {
    pub fn new(file: F, start: u64, key: FileKey, stream: u64) -> Self {
        EncryptingWriter {
            file,
            start,
            key,
            stream,
            written: 0,
            buffer: Vec::with_capacity(BUFFER),
        }
    }

    #[inline]
    pub fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((fitting, rest)) = bytes.split_at_checked(BUFFER - self.buffer.len()) {
            self.buffer.extend_from_slice(fitting);
            self.flush()?;
            bytes = rest;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.key.apply(self.stream, self.written, &mut self.buffer);
        let result = self
            .file
            .borrow()
            .write_all_at(&self.buffer, self.start + self.written);
        // Also after an error: encrypting the buffer again would turn it back into plaintext.
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        result
    }
}
