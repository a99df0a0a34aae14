//! A storage from which the stores of a target fetch files themselves, with TiKV's `Download`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use pitr_buckets::StorageUrl;
use pitr_cluster::import::{ImportClient, ImportError};
use pitr_cluster::net::is_loopback;
use pitr_failure::{Code, Failure, chain};
use pitr_format::cipher::DataKey;
use pitr_format::sha256::Sha256;
use pitr_format::{Cf, Ts};
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{CipherInfo, StorageBackend};
use pitr_proto::import_sstpb::{DownloadRequest, RewriteRule, SstMeta};
use pitr_proto::metapb::{Region, Store};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::target::TargetError;
use pitr_storage::Location;
use pitr_storage::cloud::CloudAccess;
use prost::Message;
use tokio::time::timeout;
use tonic::transport::Uri;
use uuid::Uuid;

use crate::store_errors;

/// How long a store may take for its first answer.
const FIRST_ANSWER: Duration = Duration::from_secs(60);

/// A storage as the stores reach it.
#[derive(Clone)]
pub struct StoreAccess {
    location: Location,
    backend: StorageBackend,
    cipher: Option<CipherInfo>,
    /// Lets a store reuse its client, and so its credentials. A store ignores the storage of a request whose ID it knows, so it is never
    /// reused for another run or storage.
    cache_id: String,
}

/// An object that every store should be able to read.
pub(super) struct Probe<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its size.
    pub length: u64,
    /// Its column family.
    pub cf: Cf,
    /// The initial vector, if it is encrypted.
    pub iv: Bytes,
}

impl StoreAccess {
    /// `backend` with the keys of this process, if they can be lent. `cipher`: the key of the files.
    pub fn new(
        mut backend: StorageBackend,
        clouds: &CloudAccess,
        cipher: Option<&DataKey>,
    ) -> Result<Self, Failure> {
        let location = Location::from_backend(&backend)?;
        clouds.lend_keys(&mut backend).map_err(|error| {
            let what = format!("cannot read the credentials for the stores: {error}");
            Failure::new(Code::BadStorageUrl, what).at(location.uri())
        })?;
        Ok(StoreAccess {
            location: Location::from_backend(&backend)?,
            backend,
            cipher: cipher.map(DataKey::info),
            cache_id: Uuid::new_v4().to_string(),
        })
    }

    /// How the stores reach the snapshot at this URL; `None` if its files have to be sent to them.
    pub async fn of_url(url: &StorageUrl, key: Option<&DataKey>) -> Option<Self> {
        let reached = url.for_stores().await.map_err(Failure::from);
        let access = reached.and_then(|(backend, clouds)| StoreAccess::new(backend, &clouds, key));
        if let Err(failure) = &access {
            let why = failure.one_line();
            tracing::warn!(why, "the files of the snapshot are sent to the stores");
        }
        access.ok()
    }

    /// The same for the files of one snapshot. An archive may have some from before it was encrypted.
    pub(super) fn for_snapshot(mut self, snapshot: &Base) -> Self {
        self.cipher = self.cipher.filter(|_| snapshot.decrypt.is_some());
        self
    }

    /// The storage and the key as protobuf messages, for a worker.
    pub(super) fn encode(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        (
            self.backend.encode_to_vec(),
            self.cipher.as_ref().map(Message::encode_to_vec),
        )
    }

    /// Reads the result of [`StoreAccess::encode`]. No credentials of this process are added. `run` is the same for all workers of a restore.
    pub(super) fn decode(
        backend: &[u8],
        cipher: Option<&[u8]>,
        run: &str,
    ) -> Result<Self, Failure> {
        // A store opens several clients for each ID, so the workers share one. It changes with the credentials.
        let mut digest = Sha256::new();
        digest.update(run.as_bytes());
        digest.update(backend);
        let cache_id = hex::encode(&digest.finalize()[..16]);

        let invalid = |error| Failure::from_error(Code::BadStorageUrl, &error);
        let backend = StorageBackend::decode(backend).map_err(invalid)?;
        Ok(StoreAccess {
            location: Location::from_backend(&backend)?,
            backend,
            cipher: cipher
                .map(CipherInfo::decode)
                .transpose()
                .map_err(invalid)?,
            cache_id,
        })
    }

    /// The storage as requests name it.
    pub(super) fn backend(&self) -> &StorageBackend {
        &self.backend
    }

    /// Where it is.
    pub(super) fn location(&self) -> &Location {
        &self.location
    }

    /// Returns whether these stores reach the same storage as this process. A path or a loopback address depends on the machine.
    pub(super) fn is_same_for(&self, stores: &[Store]) -> bool {
        let endpoint = match &self.backend.backend {
            Some(Backend::S3(s3)) => &s3.endpoint,
            Some(Backend::Gcs(gcs)) => &gcs.endpoint,
            Some(Backend::AzureBlobStorage(azure)) => &azure.endpoint,
            _ => return false,
        };
        let is_remote = |uri: Uri| {
            uri.host()
                .is_some_and(|host| !is_loopback(&format!("{host}:0")))
        };
        endpoint.is_empty()
            || endpoint.parse().is_ok_and(is_remote)
            || stores.iter().all(|store| is_loopback(&store.address))
    }

    /// What a store answered, without credentials.
    fn describe(&self, error: &ImportError) -> String {
        self.location.scrub(&chain(error))
    }

    /// The same as the error of a restore.
    pub(super) fn refused(&self, error: &ImportError) -> TargetError {
        store_errors::of_import(error, self.describe(error))
    }

    /// Asks for the records of an object up to `until`. The store writes them to a new file, with its own filters and properties.
    pub(super) fn request(&self, name: &str, meta: SstMeta, until: Ts) -> DownloadRequest {
        DownloadRequest {
            rewrite_rule: Some(RewriteRule {
                ignore_after_timestamp: until.get(),
                ..RewriteRule::default()
            }),
            ..self.request_as_is(name, meta)
        }
    }

    /// Asks for an object as it is. The store verifies its blocks, and rewrites it only if it reaches beyond the range of `meta`.
    pub(super) fn request_as_is(&self, name: &str, meta: SstMeta) -> DownloadRequest {
        DownloadRequest {
            sst: Some(meta),
            name: name.to_owned(),
            storage_backend: Some(self.backend.clone()),
            storage_cache_id: self.cache_id.clone(),
            cipher_info: self.cipher.clone(),
            rewrite_rule: Some(RewriteRule::default()),
            ..DownloadRequest::default()
        }
    }

    /// The stores that cannot read an object, and why. `regions` has a region to name for each store.
    pub(super) async fn refusals(
        &self,
        import: &ImportClient,
        regions: BTreeMap<u64, Region>,
        probe: Probe<'_>,
    ) -> BTreeMap<u64, String> {
        let asked = regions.into_iter().map(async |(store_id, region)| {
            let meta = SstMeta {
                cipher_iv: probe.iv.clone(),
                ..sst_meta(&region, probe.cf.as_str(), probe.length)
            };
            // No record is so old.
            let request = self.request(probe.name, meta, Ts::new(1));
            let why = match timeout(FIRST_ANSWER, import.download(store_id, request)).await {
                Ok(Err(error @ ImportError::NotFetched { .. })) => self.describe(&error),
                Err(_) => format!("store {store_id} did not respond within {FIRST_ANSWER:?}"),
                // A store that is busy or away for a moment says nothing about the storage.
                Ok(_) => return None,
            };
            Some((store_id, why))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Describes a file for the stores of a region, under a new name.
pub(super) fn sst_meta(region: &Region, cf: &str, length: u64) -> SstMeta {
    SstMeta {
        uuid: Bytes::copy_from_slice(Uuid::new_v4().as_bytes()),
        length,
        cf_name: cf.to_owned(),
        region_id: region.id,
        region_epoch: region.region_epoch,
        ..SstMeta::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_or_a_loopback_endpoint_may_be_another_storage_for_a_store() {
        let is_same = |url: &str, address: &str| {
            let backend = pitr_storage::backend_of_url(url).unwrap().encode_to_vec();
            let store = Store {
                address: address.to_owned(),
                ..Store::default()
            };
            let access = StoreAccess::decode(&backend, None, "run").unwrap();
            access.is_same_for(&[store])
        };
        assert!(is_same("s3://bucket", "tikv:20160"));
        assert!(is_same(
            "s3://bucket?endpoint=http://minio:9000",
            "tikv:20160"
        ));
        for host in ["localhost", "127.0.0.1:9000", "[::1]"] {
            let url = format!("s3://bucket?endpoint=http://{host}");
            assert!(!is_same(&url, "tikv:20160"), "{host}");
            assert!(is_same(&url, "127.0.0.1:20160"), "{host}");
        }
        assert!(!is_same("local:///backup", "127.0.0.1:20160"));
    }

    #[test]
    fn the_requests_of_one_run_and_storage_share_a_cache_id_and_no_others_do() {
        let id = |access: StoreAccess| {
            let [first, second] = ["a", "b"].map(|name| {
                let request = access.request(name, SstMeta::default(), Ts::new(1));
                request.storage_cache_id
            });
            assert!(!first.is_empty() && first == second);
            first
        };
        let backend = |url: &str| pitr_storage::backend_of_url(url).unwrap();
        let own = || StoreAccess::new(backend("local:///a"), &CloudAccess::default(), None);
        let of_worker = |url: &str, run: &str| {
            id(StoreAccess::decode(&backend(url).encode_to_vec(), None, run).unwrap())
        };

        assert_ne!(id(own().unwrap()), id(own().unwrap()));
        assert_eq!(of_worker("local:///a", "1"), of_worker("local:///a", "1"));
        assert_ne!(of_worker("local:///a", "1"), of_worker("local:///a", "2"));
        assert_ne!(of_worker("local:///a", "1"), of_worker("local:///b", "1"));
    }
}
