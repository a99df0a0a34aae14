//! Objects of ours that end with the SHA-256 of everything before, so that no changed byte is taken for data.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

const SUM: usize = 32;

/// Why an object is not what it should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// Cut or changed.
    #[error("its SHA-256 is wrong: it was changed or truncated")]
    Damaged,
    /// Whole, but of another form.
    #[error("a newer version wrote it, or it is another object")]
    Unknown,
}

/// An object with this head and content.
pub(crate) fn seal(head: &[u8], content: &[u8]) -> Bytes {
    let mut bytes = [head, content].concat();
    let sum = Sha256::digest(&bytes);
    bytes.extend_from_slice(&sum);
    bytes.into()
}

/// The content of an object.
pub(crate) fn open<'a>(head: &[u8], bytes: &'a [u8]) -> Result<&'a [u8], SealError> {
    let (text, sum) = bytes.split_last_chunk::<SUM>().ok_or(SealError::Damaged)?;
    if Sha256::digest(text)[..] != sum[..] {
        return Err(SealError::Damaged);
    }
    text.strip_prefix(head).ok_or(SealError::Unknown)
}

/// Like [`open`], for an object whose digest the caller has verified.
pub(crate) fn open_verified<'a>(head: &[u8], bytes: &'a [u8]) -> Option<&'a [u8]> {
    bytes.split_last_chunk::<SUM>()?.0.strip_prefix(head)
}
