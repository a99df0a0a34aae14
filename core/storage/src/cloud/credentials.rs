//! The credentials in the description of a storage, which a task omits unless TiKV needs them.

use pitr_format::place::is_same_place;
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;

use super::CloudAccess;
use crate::Location;

fn credentials(storage: &mut StorageBackend) -> Vec<&mut String> {
    match &mut storage.backend {
        Some(Backend::S3(s3)) => vec![
            &mut s3.access_key,
            &mut s3.secret_access_key,
            &mut s3.session_token,
        ],
        Some(Backend::Gcs(gcs)) => vec![&mut gcs.credentials_blob],
        Some(Backend::AzureBlobStorage(azure)) => {
            vec![&mut azure.shared_key, &mut azure.access_sig]
        }
        _ => Vec::new(),
    }
}

/// Returns the storage without its credentials.
pub fn without_credentials(mut storage: StorageBackend) -> StorageBackend {
    credentials(&mut storage)
        .into_iter()
        .for_each(String::clear);
    storage
}

/// Returns whether the storage has any.
pub fn has_credentials(storage: &StorageBackend) -> bool {
    without_credentials(storage.clone()) != *storage
}

impl CloudAccess {
    /// Makes the credentials of `place` available to [`CloudAccess::complete`].
    #[must_use]
    pub fn with_credentials_of(mut self, place: Option<&Location>) -> Self {
        self.given_place = place.cloned();
        self
    }

    /// Adds the credentials that this process was given for exactly this storage, unless it has its own.
    pub fn complete(&self, mut storage: StorageBackend) -> StorageBackend {
        let given = self
            .given_place
            .as_ref()
            .and_then(|place| place.to_backend().ok())
            .filter(|given| is_same_place(given, &storage) && !has_credentials(&storage));
        if let Some(mut given) = given {
            for (to, from) in credentials(&mut storage)
                .into_iter()
                .zip(credentials(&mut given))
            {
                std::mem::swap(to, from);
            }
        }
        storage
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend_of_url;

    #[test]
    fn credentials_are_added_only_to_their_own_storage() {
        for (place, keys) in [
            (
                "s3://b/p?region=r",
                "&access-key=a&secret-access-key=b&session-token=c",
            ),
            ("azure://c/p?account-name=a", "&sas-token=t"),
        ] {
            let given = Location::parse(&format!("{place}{keys}")).unwrap();
            let whole = given.to_backend().unwrap();
            let bare = without_credentials(whole.clone());
            assert_eq!(bare, backend_of_url(place).unwrap());

            let clouds = CloudAccess::default().with_credentials_of(Some(&given));
            assert_eq!(clouds.complete(bare), whole);
            for other in [
                place.replace("/p?", "/q?"),
                format!("{place}&endpoint=http://127.0.0.1:1"),
            ] {
                assert!(
                    !has_credentials(&clouds.complete(backend_of_url(&other).unwrap())),
                    "{other}"
                );
            }
        }
    }
}
