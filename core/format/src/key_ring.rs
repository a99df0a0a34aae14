//! The key ring of an encrypted archive: its data key, wrapped by each master key. The [catalog](crate::catalog) has a copy.
//!
//! ```text
//! tikv-pitr/keys/<generation>:  "tikv-pitr keys 1\n"  {"generation":1,"method":"aes256-ctr","key_id":"…","wrapped":[…],"retired":[…]}  SHA-256
//! ```
//!
//! The data key encrypts snapshots. The slices of a log carry their own wrapped keys, as in TiKV.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::sealed;

/// Folder of the generations. Each is written once.
pub const KEYS_DIR: &str = "tikv-pitr/keys/";

const HEADER: &[u8] = b"tikv-pitr keys 1\n";

/// Why an object is not a key ring.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key ring cannot be read: {0}")]
pub struct KeyRingError(String);

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRing {
    /// Increases with each change.
    pub generation: u64,
    /// The [name](crate::cipher::method_name) of the method of the data key.
    pub method: String,
    /// The [ID](crate::cipher::DataKey::id) of the data key.
    pub key_id: String,
    /// Empty if the user provides the data key.
    pub wrapped: Vec<WrappedKey>,
    /// The wrapping keys of older slices, encrypted with the data key: `EncryptedContent` in hex. With them, a newer master key opens
    /// metas that cannot be rewritten.
    pub retired: Vec<String>,
}

/// The data key for one master key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// The URL of the master key without credentials. An alias of AWS KMS is replaced by the ARN of its key.
    pub name: String,
    /// `EncryptedContent` in hex.
    pub content: String,
}

impl KeyRing {
    /// The stored form.
    pub fn encode(&self) -> Bytes {
        // Numbers and strings always have a JSON form.
        sealed::seal(HEADER, &serde_json::to_vec(self).unwrap_or_default())
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, KeyRingError> {
        let text = sealed::open(HEADER, bytes).map_err(|error| KeyRingError(error.to_string()))?;
        serde_json::from_slice(text).map_err(|error| KeyRingError(error.to_string()))
    }

    /// The path of its object.
    pub fn path(&self) -> String {
        format!("{KEYS_DIR}{:08}", self.generation)
    }
}
