//! Encrypts a temporary file with a key that exists only in the memory of this process.

use std::fmt;
use std::io;

use aes::Aes256;
use ctr::Ctr128BE;
use ctr::cipher::{KeyIvInit as _, StreamCipher as _, StreamCipherSeek as _};

/// The AES-256-CTR key of one file.
#[derive(Clone)]
pub(super) struct FileKey([u8; 32]);

impl FileKey {
    /// The key comes from the system, because the embedder's `Random` only promises unique names. A simulation stays deterministic: the key
    /// affects neither lengths nor checksums.
    pub fn generate() -> io::Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key)
            .map_err(|error| io::Error::other(format!("cannot generate a key: {error}")))?;
        Ok(FileKey(key))
    }

    /// Encrypts or decrypts the bytes at `offset` of a stream. Each offset of a stream may be written only once.
    pub fn apply(&self, stream: u64, offset: u64, bytes: &mut [u8]) {
        let iv = (u128::from(stream) << 64).to_be_bytes();
        let mut cipher = Ctr128BE::<Aes256>::new(&self.0.into(), &iv.into());
        cipher.seek(offset);
        cipher.apply_keystream(bytes);
    }
}

impl fmt::Debug for FileKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FileKey")
    }
}
