//! Finds S3 buckets that keep every version of the objects that each flush replaces.

use pitr_format::catalog::{CATALOG_DIR, CURRENT};
use pitr_format::object_name::CHECKPOINT_DIR;
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;
use pitr_storage::Location;
use pitr_storage::cloud::{CloudAccess, Retention};

/// The folders with those objects.
const REPLACED_FOLDERS: [&str; 2] = [CATALOG_DIR, CHECKPOINT_DIR];

/// What to do about a [`Versions`].
pub const ADVICE: &str = "expire the noncurrent versions below `tikv-pitr/catalog/` and `v1/global_checkpoint/` with a lifecycle rule; \
                          otherwise Amazon eventually throttles writes, and some other servers refuse them";

/// Why the versions in a bucket may accumulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Versions {
    /// The rules of the bucket show it.
    #[error("the bucket is versioned, and no rule expires the version that each flush leaves")]
    Unlimited,
    /// The recommended policy does not allow reading the rules.
    #[error("the bucket is versioned, and its lifecycle rules cannot be read")]
    Unknown,
}

impl Versions {
    /// Returns `None` unless the archive is known to be in a versioned S3 bucket that may lack the rule.
    pub async fn of(archive: &Location, clouds: &CloudAccess) -> Option<Self> {
        let (Location::Cloud(place), Some(Backend::S3(s3))) =
            (archive, archive.to_backend().ok()?.backend)
        else {
            return None;
        };
        let mut clouds = clouds.clone();
        clouds.network.ca_path = place.ca_path().map(Into::into).or(clouds.network.ca_path);
        for folder in REPLACED_FOLDERS {
            let mut s3 = s3.clone();
            s3.prefix = format!("{}/{folder}", s3.prefix.trim_matches('/'));
            let backend = Some(Backend::S3(s3));
            let Location::Cloud(folder) =
                Location::from_backend(&StorageBackend { backend }).ok()?
            else {
                return None;
            };
            match folder.history(&clouds).ok()?.retention().await {
                Ok(Retention::Days(_)) => {}
                Ok(Retention::Nothing) => return None,
                Ok(Retention::Unlimited) => return Some(Self::Unlimited),
                _ => {
                    return place
                        .is_versioned(&clouds, CURRENT)
                        .await
                        .ok()?
                        .then_some(Self::Unknown);
                }
            }
        }
        None
    }
}
