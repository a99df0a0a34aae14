//! Checks the result of a rewrite rule that replaces encoded bytes, for `Apply` and `Download` alike.

use pitr_format::key::check_versioned;

use super::error::ImportError;

/// A prefix of another length shifts the groups of the encoding, and every scan across such a key fails.
pub(super) fn require_encoded(key: &[u8], renamed: &[u8]) -> Result<(), ImportError> {
    if check_versioned(renamed).is_ok() {
        return Ok(());
    }

    Err(ImportError::BadFormat(format!(
        "rewrite rule: key {} becomes {}, which is no encoded key; use encoded prefixes of the same length, or `Download` with the \
         request type Keyspace",
        hex::encode_upper(key),
        hex::encode_upper(renamed)
    )))
}
