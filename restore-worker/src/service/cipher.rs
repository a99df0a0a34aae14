//! Decryption of inputs, with the data key or the master keys of the request and the IV of each file.

use parking_lot::Mutex;
use pitr_encryption::MasterKey;
use pitr_format::cipher::DataKey;
use pitr_format::sha256::Sha256;
use pitr_proto::backup::CipherInfo;
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_proto::import_sstpb::ApplyRequest;
use pitr_storage::SharedKeys;

use super::error::ImportError;
use super::policy::ImportPolicy;
use super::storages::{Opened, StorageId};

/// A data key. `Debug` does not show it.
#[derive(Clone, Debug)]
pub struct CipherKey(DataKey);

impl CipherKey {
    /// The key of a request; `None` when it has none or says "plaintext".
    pub fn of(info: Option<&CipherInfo>) -> Result<Option<CipherKey>, ImportError> {
        let key = info
            .map(DataKey::of)
            .transpose()
            .map_err(|error| ImportError::Encryption(error.to_string()))?;
        Ok(key.flatten().map(CipherKey))
    }

    /// The key as requests have it.
    pub fn info(&self) -> CipherInfo {
        self.0.info()
    }

    /// Decrypts bytes that begin at `offset` of their file.
    pub fn decrypt(&self, iv: &[u8], offset: u64, data: &mut [u8]) -> Result<(), ImportError> {
        self.0
            .apply(iv, offset, data)
            .map_err(|error| ImportError::Encryption(error.to_string()))
    }

    /// Names key and IV in a cache key without giving them away.
    pub(super) fn fingerprint(&self, iv: &[u8]) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update((self.0.method() as i32).to_le_bytes());
        hash.update(self.0.reveal());
        hash.update(iv);
        hash.finalize()
    }
}

/// The master keys of the last request, so that a restore asks its KMS once.
#[derive(Default)]
pub(super) struct MasterKeyCache {
    last: Mutex<Option<(StorageId, Vec<MasterKey>, SharedKeys)>>,
}

impl MasterKeyCache {
    /// `None` if neither the request nor the policy has a key.
    pub fn get(
        &self,
        policy: &dyn ImportPolicy,
        request: &ApplyRequest,
        opened: &Opened,
    ) -> Result<Option<SharedKeys>, ImportError> {
        let masters: Vec<_> = request.master_keys.iter().map(MasterKey::of).collect();
        let mut last = self.last.lock();
        if let Some((_, _, keys)) = last
            .as_ref()
            .filter(|(id, known, _)| *id == opened.id && *known == masters)
        {
            return Ok(Some(keys.clone()));
        }
        let backend = request.storage_backend.clone().unwrap_or_default();
        let keys = policy
            .keys(&backend, masters.clone())
            .map_err(ImportError::Encryption)?
            .open(opened.storage.clone())
            .keys();
        *last = keys.clone().map(|keys| (opened.id, masters, keys));
        Ok(keys)
    }
}

/// Key and IV of a log slice in `object`; `None` when it is not encrypted.
pub(super) async fn of_slice<'a>(
    object: &str,
    info: Option<&'a FileEncryptionInfo>,
    cipher: Option<&CipherInfo>,
    masters: Option<&SharedKeys>,
) -> Result<Option<(CipherKey, &'a [u8])>, ImportError> {
    let Some(info) = info else {
        return Ok(None);
    };
    let refuse = |what: &str| ImportError::Encryption(what.to_owned());
    let key = match &info.mode {
        Some(Mode::PlainTextDataKey(_))
            if masters.is_none() || CipherKey::of(cipher)?.is_some() =>
        {
            CipherKey::of(cipher)?.ok_or_else(|| {
                refuse("the slice is encrypted, but the request has no key for it")
            })?
        }
        Some(_) => {
            let masters = masters.ok_or_else(|| {
                refuse("the slice is encrypted, but the request has no master key")
            })?;
            CipherKey(
                masters
                    .of_slice(object, info)
                    .await
                    .map_err(|error| refuse(&error.to_string()))?,
            )
        }
        None => return Err(refuse("the slice has encryption info without a mode")),
    };
    Ok(Some((key, &info.file_iv)))
}

#[cfg(test)]
mod tests {
    use pitr_proto::encryptionpb::EncryptionMethod;

    use super::*;

    /// NIST SP 800-38A, F.5.1, F.5.3 and F.5.5: the same plaintext and counter, three key lengths.
    #[test]
    fn the_published_vectors_decrypt_from_any_offset() {
        let plain = hex::decode("6bc1bee22e409f96e93d7e117393172aae2d8a571e03ac9c9eb76fac45af8e51")
            .unwrap();
        let iv = hex::decode("f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff").unwrap();
        for (method, key, cipher) in [
            (
                EncryptionMethod::Aes128Ctr,
                "2b7e151628aed2a6abf7158809cf4f3c",
                "874d6191b620e3261bef6864990db6ce9806f66b7970fdff8617187bb9fffdff",
            ),
            (
                EncryptionMethod::Aes192Ctr,
                "8e73b0f7da0e6452c810f32b809079e562f8ead2522c6b7b",
                "1abc932417521ca24f2b0459fe7e6e0b090339ec0aa6faefd5ccc2c6f4ce8e94",
            ),
            (
                EncryptionMethod::Aes256Ctr,
                "603deb1015ca71be2b73aef0857d77811f352c073b6108d72d9810a30914dff4",
                "601ec313775789a5b7a7f504bbf3d228f443e3ca4d62b59aca84e990cacaf5c5",
            ),
        ] {
            let info = CipherInfo {
                cipher_type: method as i32,
                cipher_key: hex::decode(key).unwrap().into(),
            };
            let key = CipherKey::of(Some(&info)).unwrap().unwrap();
            let mut data = hex::decode(cipher).unwrap();
            key.decrypt(&iv, 0, &mut data).unwrap();
            assert_eq!(data, plain);
            let mut tail = hex::decode(cipher).unwrap()[21..].to_vec();
            key.decrypt(&iv, 21, &mut tail).unwrap();
            assert_eq!(tail, plain[21..]);
            assert!(key.decrypt(&iv[1..], 0, &mut tail).is_err());
        }
    }

    #[tokio::test]
    async fn what_cannot_be_decrypted_is_refused_by_name() {
        let info = |cipher_type, len| CipherInfo {
            cipher_type,
            cipher_key: vec![1; len].into(),
        };
        for (cipher_type, len, words) in [(5, 16, "SM4"), (4, 16, "16 bytes"), (99, 16, "unknown")]
        {
            let error = CipherKey::of(Some(&info(cipher_type, len))).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
        assert!(CipherKey::of(Some(&info(1, 0))).unwrap().is_none());
        let slice = |mode| FileEncryptionInfo {
            mode,
            ..Default::default()
        };
        let master = slice(Some(Mode::MasterKeyBased(Default::default())));
        let plain = slice(Some(Mode::PlainTextDataKey(Default::default())));
        for (info, words) in [
            (master, "master key"),
            (plain, "no key"),
            (slice(None), "mode"),
        ] {
            let error = of_slice("log", Some(&info), None, None)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains(words), "{error}");
        }
        assert!(of_slice("log", None, None, None).await.unwrap().is_none());
    }
}
