//! [`SNAPSHOT_HEAD`]: the time and the keys of a snapshot, written before its files.

use bytes::Bytes;
use pitr_format::catalog::{Catalog, RecordedHead};
use pitr_format::object_name::SNAPSHOT_HEAD;
use pitr_format::{EncodedRange, Ts};
use pitr_storage::{SharedStorage, StorageError, empty_if_oversized, if_exists};
use serde::{Deserialize, Serialize};

use crate::damage::Damage;
use crate::fetch::FetchError;
use crate::open::Archive;

pub use pitr_format::RawRange;

/// The content of [`SNAPSHOT_HEAD`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The cluster.
    pub cluster_id: u64,
    /// The moment.
    pub ts: u64,
    /// The keys: hex, an empty bound is none.
    ranges: Vec<(String, String)>,
    /// If `snapshot create --from-archive` made it: the moment of the snapshot with which that began, or 0 if the log had everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made_from: Option<u64>,
    /// With `made_from`: its log was proven for the keys that begin with `r` too. Older versions did not check that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proves_r_keys: bool,
    /// The ID of the key of its files, so that it is not resumed with another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_id: Option<String>,
    /// The client URLs of the cluster's PD, which tell a clone from its original. Empty if they are unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pd: Vec<String>,
}

impl Head {
    /// The head of a snapshot of the cluster.
    pub fn new(cluster_id: u64, ts: Ts, ranges: &[RawRange]) -> Self {
        let ranges = ranges
            .iter()
            .map(|(start, end)| (hex::encode(start), hex::encode(end)));
        Head {
            cluster_id,
            ts: ts.get(),
            ranges: ranges.collect(),
            made_from: None,
            proves_r_keys: false,
            key_id: None,
            pd: Vec::new(),
        }
    }

    /// The keys, as they were given.
    pub fn ranges(&self) -> Vec<RawRange> {
        let bound = |text: &String| Bytes::from(hex::decode(text).unwrap_or_default());
        self.ranges
            .iter()
            .map(|(start, end)| (bound(start), bound(end)))
            .collect()
    }

    /// Reads it; `None` where there is none.
    pub async fn read(storage: &SharedStorage, folder: &str) -> Result<Option<Head>, FetchError> {
        let path = format!("{folder}{SNAPSHOT_HEAD}");
        let text = if_exists(empty_if_oversized(storage.get(&path).await))?;
        let head = text.map(|text| serde_json::from_slice(&text)).transpose();
        Ok(head.map_err(|error| Damage::new(path, error))?)
    }

    /// Like [`Head::read`], but the catalog stands in for an object that is lost or damaged.
    pub async fn of_archive(archive: &Archive, folder: &str) -> Result<Option<Head>, FetchError> {
        let recorded = archive.catalog().snapshot_head(folder);
        Head::read_recorded(archive.storage(), folder, recorded).await
    }

    pub(super) async fn read_recorded(
        storage: &SharedStorage,
        folder: &str,
        recorded: Option<&RecordedHead>,
    ) -> Result<Option<Head>, FetchError> {
        let known = recorded.and_then(|head| serde_json::from_str::<Head>(&head.text).ok());
        if known.is_some() && recorded.is_some_and(|head| !head.is_adopted) {
            return Ok(known);
        }

        match Head::read(storage, folder).await {
            Ok(None) | Err(FetchError::Damage(_)) if known.is_some() => Ok(known),
            read => read,
        }
    }

    /// Writes it at the root of a storage that has none.
    pub async fn write(&self, storage: &SharedStorage) -> Result<(), StorageError> {
        let text = serde_json::to_vec(self).unwrap_or_default();
        storage.put_new(SNAPSHOT_HEAD, text.into()).await
    }
}

/// Returns the content that a head should have, if the `stored` object is lost or damaged and the catalog has a copy.
pub fn replacement(catalog: &Catalog, folder: &str, stored: Option<&[u8]>) -> Option<Bytes> {
    let recorded = catalog.snapshot_head(folder)?;
    let is_intact = stored.is_some_and(|stored| {
        stored == recorded.text.as_bytes()
            || (recorded.is_adopted && serde_json::from_slice::<Head>(stored).is_ok())
    });
    (!is_intact).then(|| Bytes::from(recorded.text.clone()))
}

/// The keys of a snapshot, encoded; none = all.
pub fn wanted(ranges: &[RawRange]) -> Vec<EncodedRange> {
    match ranges.is_empty() {
        true => vec![EncodedRange::ALL],
        false => EncodedRange::of_user_keys(ranges),
    }
}

/// Whether every key of `wanted` is in one of `held`; none means all keys.
pub fn has_all(held: &[RawRange], wanted: &[RawRange]) -> bool {
    let is_in = |wanted: &RawRange| {
        let holds = |held: &RawRange| {
            let ends = held.1.is_empty() || (!wanted.1.is_empty() && wanted.1 <= held.1);
            held.0 <= wanted.0 && ends
        };
        held.iter().any(holds)
    };
    held.is_empty() || (!wanted.is_empty() && wanted.iter().all(is_in))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_fewer_keys_is_no_begin() {
        let range = |start: &'static str, end: &'static str| (Bytes::from(start), Bytes::from(end));
        let log = [range("a", "c"), range("e", "f")];
        assert!(has_all(&[], &log) && has_all(&[range("", "")], &log));
        assert!(has_all(&[range("a", "g")], &log) && has_all(&log, &log));
        assert!(!has_all(&[range("a", "e")], &log) && !has_all(&log, &[]));
        assert!(!has_all(&[range("a", "z")], &[range("b", "")]));
    }

    #[tokio::test]
    async fn a_head_is_read_back() {
        let storage = pitr_storage::open_url("memory://").unwrap();
        assert_eq!(Head::read(&storage, "").await.unwrap(), None);
        let ranges = vec![(Bytes::from("a"), Bytes::new())];
        let head = Head::new(7, Ts::new(9), &ranges);
        head.write(&storage).await.unwrap();
        assert_eq!(Head::read(&storage, "").await.unwrap(), Some(head.clone()));
        assert_eq!(head.ranges(), ranges);
    }
}
