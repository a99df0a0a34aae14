//! AES-CTR as TiKV and BR use it for log slices and snapshot files.
//!
//! CTR preserves the length and restarts with each slice or file, so any range can be decrypted by itself. It does not authenticate:
//! readers compare the result with its digest. Source: tikv/tikv `components/encryption/src/io.rs`.

use std::fmt;
use std::sync::Arc;

use aes::{Aes128, Aes192, Aes256};
use bytes::{Bytes, BytesMut};
use ctr::Ctr128BE;
use ctr::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};
use pitr_proto::backup::CipherInfo;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_proto::encryptionpb::{EncryptionMethod, FileEncryptionInfo};
use uuid::Uuid;

use crate::sha256::Sha256;

/// Bytes of an initialization vector.
pub const IV_LEN: usize = 16;

/// The supported methods: their names in BR's flags, and the lengths of their keys.
const METHODS: [(EncryptionMethod, &str, usize); 3] = [
    (EncryptionMethod::Aes128Ctr, "aes128-ctr", 16),
    (EncryptionMethod::Aes192Ctr, "aes192-ctr", 24),
    (EncryptionMethod::Aes256Ctr, "aes256-ctr", 32),
];

/// Why a key or an initialization vector cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CipherError(String);

/// The method with this name, as in `--crypter.method`; `None` for `plaintext`.
pub fn parse_method(name: &str) -> Result<Option<EncryptionMethod>, CipherError> {
    let found = METHODS
        .iter()
        .find(|(_, known, _)| known.eq_ignore_ascii_case(name));
    match found {
        Some((method, ..)) => Ok(Some(*method)),
        None if name.eq_ignore_ascii_case("plaintext") => Ok(None),
        None => Err(CipherError(format!(
            "{name:?} is not one of aes128-ctr, aes192-ctr, aes256-ctr and plaintext"
        ))),
    }
}

/// The name of a method in BR's flags.
pub fn method_name(method: EncryptionMethod) -> &'static str {
    let found = METHODS.iter().find(|(known, ..)| *known == method);
    found.map_or(method.as_str_name(), |(_, name, _)| name)
}

/// Bytes of the keys of a method.
pub fn key_len(method: EncryptionMethod) -> Result<usize, CipherError> {
    let found = METHODS.iter().find(|(known, ..)| *known == method);
    let unsupported = || {
        CipherError(format!(
            "the method {} is not supported",
            method.as_str_name()
        ))
    };
    found.map(|(.., len)| *len).ok_or_else(unsupported)
}

/// An initialization vector for content that `seed` identifies. Hashed, because the counters of similar seeds would overlap.
pub fn derive_iv(seed: &[u8]) -> [u8; IV_LEN] {
    let hash = Sha256::digest(seed);
    std::array::from_fn(|index| hash[index])
}

/// A key that encrypts data. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct DataKey {
    method: EncryptionMethod,
    bytes: Arc<[u8]>,
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey({})", method_name(self.method))
    }
}

impl DataKey {
    /// Fails if the method is not supported or needs a key of another length.
    pub fn new(method: EncryptionMethod, bytes: &[u8]) -> Result<Self, CipherError> {
        let needed = key_len(method)?;
        if bytes.len() != needed {
            let (found, name) = (bytes.len(), method_name(method));
            return Err(CipherError(format!(
                "the key has {found} bytes, but {name} needs {needed}"
            )));
        }
        Ok(DataKey {
            method,
            bytes: bytes.into(),
        })
    }

    /// The key of a request or a task; `None` if it asks for no encryption.
    pub fn of(info: &CipherInfo) -> Result<Option<Self>, CipherError> {
        match EncryptionMethod::try_from(info.cipher_type) {
            Ok(EncryptionMethod::Unknown | EncryptionMethod::Plaintext) => Ok(None),
            Ok(method) => DataKey::new(method, &info.cipher_key).map(Some),
            Err(_) => Err(CipherError(format!("unknown method {}", info.cipher_type))),
        }
    }

    /// The key as requests and tasks contain it.
    pub fn info(&self) -> CipherInfo {
        CipherInfo {
            cipher_type: self.method as i32,
            cipher_key: Bytes::copy_from_slice(&self.bytes),
        }
    }

    /// Its method.
    pub fn method(&self) -> EncryptionMethod {
        self.method
    }

    /// The secret itself.
    pub fn reveal(&self) -> &[u8] {
        &self.bytes
    }

    /// Identifies the key without revealing it.
    pub fn id(&self) -> String {
        let mut hash = Sha256::new();
        hash.update(b"tikv-pitr key id");
        hash.update(&self.bytes);
        hex::encode(&hash.finalize()[..8])
    }

    /// Encrypts bytes that begin at `offset` of their slice or file.
    pub fn encrypt(&self, iv: &[u8; IV_LEN], offset: u64, data: &mut [u8]) {
        match &self.bytes[..] {
            key if key.len() == 16 => apply::<Ctr128BE<Aes128>>(key, iv, offset, data),
            key if key.len() == 24 => apply::<Ctr128BE<Aes192>>(key, iv, offset, data),
            key => apply::<Ctr128BE<Aes256>>(key, iv, offset, data),
        }
    }

    /// The same for an IV from metadata. CTR decrypts by encrypting again.
    pub fn apply(&self, iv: &[u8], offset: u64, data: &mut [u8]) -> Result<(), CipherError> {
        let iv = iv
            .try_into()
            .map_err(|_| CipherError("the IV of the file is not 16 bytes long".to_owned()))?;
        self.encrypt(iv, offset, data);
        Ok(())
    }
}

fn apply<C: KeyIvInit + StreamCipher + StreamCipherSeek>(
    key: &[u8],
    iv: &[u8; IV_LEN],
    offset: u64,
    data: &mut [u8],
) {
    match C::new_from_slices(key, iv) {
        // A counter of 128 bits does not overflow within 2^64 bytes.
        Ok(mut cipher) => {
            cipher.seek(offset);
            cipher.apply_keystream(data);
        }
        // Both lengths were checked. Should that ever change, checks of the result fail, and no plaintext is written.
        Err(_) => data.fill(0),
    }
}

/// Encrypts the slices of a log, and describes them as TiKV does.
#[derive(Clone, Debug)]
pub struct SliceCipher {
    key: DataKey,
    mode: Mode,
}

impl SliceCipher {
    /// `mode` says how readers get `key`: from their user, or wrapped by a master key.
    pub fn new(key: DataKey, mode: Mode) -> Self {
        SliceCipher { key, mode }
    }

    /// Encrypts the stored bytes of one slice, and returns its `file_encryption_info`. `unique` must never be used again.
    pub fn encrypt(&self, unique: Uuid, pieces: &mut [Bytes]) -> FileEncryptionInfo {
        let iv = derive_iv(unique.as_bytes());
        let (mut checksum, mut offset) = (Sha256::new(), 0);
        for piece in pieces {
            let mut data = BytesMut::from(std::mem::take(piece));
            self.key.encrypt(&iv, offset, &mut data);
            checksum.update(&data);
            offset += data.len() as u64;
            *piece = data.freeze();
        }
        FileEncryptionInfo {
            mode: Some(self.mode.clone()),
            encryption_method: self.key.method as i32,
            file_iv: Bytes::copy_from_slice(&iv),
            checksum: Bytes::copy_from_slice(&checksum.finalize()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_in_pieces_is_one_stream_with_an_iv_of_its_own() {
        let key = DataKey::new(EncryptionMethod::Aes256Ctr, &[7; 32]).unwrap();
        let cipher = SliceCipher::new(key.clone(), Mode::PlainTextDataKey(Default::default()));
        let encrypt = |unique| {
            let mut pieces = [
                Bytes::from_static(b"first piece, "),
                Bytes::from_static(b"second piece"),
            ];
            let info = cipher.encrypt(Uuid::from_u128(unique), &mut pieces);
            (pieces.concat(), info)
        };
        let (mut stored, info) = encrypt(1);
        assert_eq!(info.checksum[..], Sha256::digest(&stored)[..]);
        assert_ne!(encrypt(2).1.file_iv[..8], info.file_iv[..8]);
        key.apply(&info.file_iv, 0, &mut stored).unwrap();
        assert_eq!(stored, b"first piece, second piece");
        assert_eq!(format!("{key:?}"), "DataKey(aes256-ctr)");
    }
}
