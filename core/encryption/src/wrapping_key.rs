//! Wraps keys with AES-256-GCM, whose tag shows whether a key is the right one. Source: tikv/tikv
//! `components/encryption/src/master_key/{mem,kms}.rs`.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bytes::Bytes;
use pitr_proto::encryptionpb::EncryptedContent;

use crate::KeyError;

/// Bytes of a wrapping key.
pub(crate) const KEY_LEN: usize = 32;

const METHOD: (&str, &[u8]) = ("method", b"aes256-gcm");
const IV: &str = "iv";
const TAG: &str = "aes_gcm_tag";
const KMS_VENDOR: &str = "kms_vendor";
const KMS_CIPHERTEXT: &str = "kms_ciphertext_key";

/// Where a wrapping key came from, if it came from a KMS.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct KmsOrigin {
    pub vendor: Bytes,
    pub ciphertext: Bytes,
    /// The key of AWS KMS that has decrypted the ciphertext.
    pub arn: Option<String>,
}

impl KmsOrigin {
    pub fn of(content: &EncryptedContent) -> Option<Self> {
        // Copies, or the whole meta would stay in memory with them.
        let field = |name| {
            content
                .metadata
                .get(name)
                .map(|value| Bytes::copy_from_slice(value))
        };
        Some(KmsOrigin {
            vendor: field(KMS_VENDOR)?,
            ciphertext: field(KMS_CIPHERTEXT)?,
            arn: None,
        })
    }
}

/// A key that only encrypts other keys.
#[derive(Clone)]
pub(crate) struct WrappingKey {
    pub bytes: [u8; KEY_LEN],
    pub origin: Option<KmsOrigin>,
}

impl WrappingKey {
    pub fn arn(&self) -> Option<&str> {
        self.origin.as_ref()?.arn.as_deref()
    }

    pub fn wrap(&self, key: &[u8]) -> Result<EncryptedContent, KeyError> {
        let (iv, mut content) = (random::<NONCE_LEN>()?, key.to_vec());
        let nonce = Nonce::assume_unique_for_key(iv);
        let tag = self.cipher().and_then(|cipher| {
            cipher
                .seal_in_place_separate_tag(nonce, Aad::empty(), &mut content)
                .ok()
        });
        let tag =
            tag.ok_or_else(|| KeyError::Wrong("a data key cannot be encrypted".to_owned()))?;
        let origin = self.origin.iter().flat_map(|origin| {
            [
                (KMS_VENDOR, &origin.vendor[..]),
                (KMS_CIPHERTEXT, &origin.ciphertext[..]),
            ]
        });
        let fields = [METHOD, (IV, &iv[..]), (TAG, tag.as_ref())]
            .into_iter()
            .chain(origin);
        Ok(EncryptedContent {
            metadata: fields
                .map(|(name, value)| (name.to_owned(), Bytes::copy_from_slice(value)))
                .collect(),
            content: content.into(),
            ..EncryptedContent::default()
        })
    }

    /// `None` if another key wrapped it, or if it is damaged.
    pub fn open(&self, content: &EncryptedContent) -> Option<Vec<u8>> {
        let nonce = Nonce::try_assume_unique_for_key(content.metadata.get(IV)?).ok()?;
        let mut text = [&content.content[..], content.metadata.get(TAG)?].concat();
        let plain = self
            .cipher()?
            .open_in_place(nonce, Aad::empty(), &mut text)
            .ok()?;
        Some(plain.to_vec())
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, &self.bytes)
            .ok()
            .map(LessSafeKey::new)
    }
}

/// Secret random bytes. They never come from the embedder's `Random`, which only promises unique names.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], KeyError> {
    let mut bytes = [0; N];
    let filled = aws_lc_rs::rand::fill(&mut bytes);
    filled
        .map(|()| bytes)
        .map_err(|_| KeyError::Wrong("the system provides no random numbers".to_owned()))
}
