//! What the files of a snapshot show to readers, so that the next snapshot can refer to them without reading them again. Without the
//! object, they are read once more.
//!
//! ```text
//! "tikv-pitr file digests 1\n"  (SHA-256 of the file, scan digest) …  SHA-256 of all before
//! ```

use std::collections::HashMap;

use bytes::Bytes;

use crate::digest::ScanDigest;
use crate::sealed;

const HEAD: &[u8] = b"tikv-pitr file digests 1\n";
const ID: usize = 32;
const DIGEST: usize = 24;

/// Digests of files, by their SHA-256.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileDigests(HashMap<[u8; ID], ScanDigest>);

impl FileDigests {
    /// Remembers what the file with this SHA-256 shows.
    pub fn add(&mut self, sha256: &[u8], digest: ScanDigest) {
        if let Ok(id) = sha256.try_into() {
            self.0.insert(id, digest);
        }
    }

    /// Adds those of other files.
    pub fn merge(&mut self, others: FileDigests) {
        self.0.extend(others.0);
    }

    /// What the file with this SHA-256 shows, if that is known.
    pub fn get(&self, sha256: &[u8]) -> Option<ScanDigest> {
        self.0.get(sha256).copied()
    }

    /// The bytes of the object.
    pub fn encode(&self) -> Bytes {
        let entry = |(id, digest): (&[u8; ID], &ScanDigest)| [&id[..], &digest.to_bytes()].concat();
        let entries: Vec<_> = self.0.iter().map(entry).collect();
        sealed::seal(HEAD, &entries.concat())
    }

    /// Reads the object; `None` if it is damaged, or of a newer version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let entries = sealed::open(HEAD, bytes).ok()?;
        let entry = |entry: &[u8]| {
            let (id, digest) = entry.split_first_chunk::<ID>()?;
            Some((*id, ScanDigest::from_bytes(digest.first_chunk()?)))
        };
        let digests: Option<_> = entries.chunks(ID + DIGEST).map(entry).collect();
        digests.map(FileDigests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_are_read_back_and_damage_is_noticed() {
        let (mut digests, mut shown) = (FileDigests::default(), ScanDigest::default());
        shown.add(b"k", b"v");
        digests.add(&[1; 32], shown);
        digests.add(&[2; 32], ScanDigest::default());
        let bytes = digests.encode();
        assert_eq!(FileDigests::decode(&bytes), Some(digests.clone()));
        assert_eq!(digests.get(&[1; 32]), Some(shown));
        assert_eq!(digests.get(&[3; 32]), None);
        let mut damaged = bytes.to_vec();
        damaged[30] ^= 1;
        assert_eq!(FileDigests::decode(&damaged), None);
        assert_eq!(FileDigests::decode(&bytes[1..]), None);
        assert_eq!(FileDigests::decode(b""), None);
    }
}
