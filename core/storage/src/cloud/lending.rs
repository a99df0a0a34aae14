//! Which credentials go to the TiKVs, and which ones this process uses for the storage of a task.

use std::io;
use std::sync::Arc;

use pitr_format::object_name::BACKUP_META;
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;

use super::identity::aws::Source;
use super::identity::google::{self, Kind};
use super::live::Verdict;
use super::storage::live::{LiveStorage, verdict};
use super::{CloudAccess, CloudLocation, Secret, has_credentials, without_credentials};
use crate::{Location, Result, SharedStorage};

fn google_kind(storage: &StorageBackend) -> Option<Kind> {
    match &storage.backend {
        Some(Backend::Gcs(gcs)) => Kind::of(&gcs.credentials_blob).ok(),
        _ => None,
    }
}

/// Removes a personal Google login. TiKV refuses it, and then does not try its own identity.
pub fn without_login(storage: StorageBackend) -> StorageBackend {
    match google_kind(&storage) {
        Some(Kind::Login) => without_credentials(storage),
        _ => storage,
    }
}

impl CloudAccess {
    /// Gives a place without credentials the keys that this process has now, for the TiKVs. Credentials that a service issues to this
    /// process stay here, and so does a personal login.
    pub fn lend_keys(&self, place: &mut StorageBackend) -> io::Result<()> {
        if !has_credentials(place) {
            self.add_keys(place).map_err(io::Error::other)?;
        }
        *place = without_login(std::mem::take(place));
        Ok(())
    }

    fn add_keys(&self, place: &mut StorageBackend) -> std::result::Result<(), String> {
        let reveal =
            |secret: &Option<Secret>| secret.as_ref().map_or("", Secret::reveal).trim().to_owned();
        match &mut place.backend {
            Some(Backend::S3(s3)) => {
                if let Ok(Source::Keys(keys)) = Source::of(s3, self) {
                    s3.access_key = keys.key_id;
                    s3.secret_access_key = keys.secret_key;
                    s3.session_token = keys.token.unwrap_or_default();
                }
            }
            Some(Backend::Gcs(gcs)) => {
                let own = google::own_credentials(self)?;
                if own.as_deref().map(Kind::of).transpose()? == Some(Kind::ServiceAccount) {
                    gcs.credentials_blob = own.unwrap_or_default();
                }
            }
            Some(Backend::AzureBlobStorage(azure)) => {
                azure.access_sig = reveal(&self.azure_sas);
                azure.shared_key = reveal(&self.azure_key);
                if azure.account_name.is_empty() {
                    azure.account_name = self.azure_account.clone().unwrap_or_default();
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns why [`CloudAccess::lend_keys`] would leave a bucket without credentials.
    pub fn why_no_keys(&self, place: &StorageBackend) -> Option<String> {
        let mut lent = place.clone();
        if let Err(error) = self.lend_keys(&mut lent) {
            return Some(error.to_string());
        }
        let issued = |by: &str| format!("this process gets temporary credentials from {by}");
        match place.backend.as_ref().filter(|_| !has_credentials(&lent))? {
            Backend::S3(s3) => Some(match Source::of(s3, self) {
                Ok(Source::Library(name, _) | Source::Login(name, _)) => issued(&name),
                Ok(_) => issued("its host"),
                Err(why) => why,
            }),
            Backend::Gcs(_) => {
                let own = google::own_credentials(self).ok().flatten();
                Some(match google_kind(place).or_else(|| Kind::of(&own?).ok()) {
                    Some(Kind::Login) => {
                        "TiKV refuses a personal Google login (`authorized_user`)".to_owned()
                    }
                    Some(_) => {
                        "the Google credentials are not the key of a service account".to_owned()
                    }
                    None => issued("the metadata service of this machine"),
                })
            }
            Backend::AzureBlobStorage(_) => Some(issued("Entra ID")),
            _ => None,
        }
    }

    /// The same storage with each source of credentials that may open it: the task, the URL of this process, and its environment. Empty
    /// for a directory.
    fn candidates(&self, task: &StorageBackend) -> Result<Vec<CloudLocation>> {
        let bare = without_credentials(task.clone());
        let given = self.complete(bare.clone());
        let given_file = match &self.given_place {
            Some(Location::Cloud(place)) => place.credentials_file.clone(),
            _ => None,
        };
        let mut places = Vec::new();
        for (storage, credentials_file) in [(task, None), (&given, given_file)] {
            let is_usable = has_credentials(storage) && google_kind(storage) != Some(Kind::Other);
            if let (true, Location::Cloud(place)) = (is_usable, Location::from_backend(storage)?) {
                places.push(CloudLocation {
                    credentials_file,
                    ..*place
                });
            }
        }
        // Keys in the URL of a task that has none are the user's choice, so the environment does not replace them.
        if places.is_empty() || has_credentials(task) {
            if let Location::Cloud(place) = Location::from_backend(&bare)? {
                places.push(*place);
            }
        }
        places.dedup();
        Ok(places)
    }

    /// Like [`CloudAccess::open_archive`] for the storage of a task, but uses the credentials of this process while those of the task are
    /// refused. So a success does not show that the TiKVs can write.
    pub fn open_storage_of_task(&self, task: &StorageBackend) -> Result<SharedStorage> {
        let mut places = self.candidates(task)?.into_iter();
        match places.next() {
            Some(first) => Ok(Arc::new(LiveStorage::open(&first, places.collect(), self)?)),
            None => self.open_archive(&Location::from_backend(task)?),
        }
    }

    /// Like [`CloudAccess::complete`], for a request to the TiKVs. If the task's keys are refused, returns those of this process that
    /// are not.
    pub async fn with_working_keys(&self, task: StorageBackend) -> StorageBackend {
        if has_credentials(&task) {
            let access = self.without_machine();
            for place in self.candidates(&task).unwrap_or_default() {
                let Ok(storage) = place.open_with(&access) else {
                    continue;
                };
                if verdict(&storage.head(BACKUP_META).await) != Verdict::Refused {
                    let mut working = place.to_backend();
                    // A file that has become unreadable leaves the TiKVs to their own credentials.
                    if !has_credentials(&working) {
                        let _ = self.add_keys(&mut working);
                    }
                    return working;
                }
            }
        }
        self.complete(task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend_of_url;

    fn lent(url: &str) -> Backend {
        let variable = |name: &str| {
            let value = match name {
                "AWS_ACCESS_KEY_ID" | "AZURE_STORAGE_ACCOUNT" => "id",
                "AWS_SECRET_ACCESS_KEY" | "AZURE_STORAGE_KEY" => "own",
                _ => return None,
            };
            Some(value.to_owned())
        };
        let mut place = backend_of_url(url).unwrap();
        let access = CloudAccess::from_variables(&variable);
        access.lend_keys(&mut place).unwrap();
        place.backend.unwrap()
    }

    #[test]
    fn keys_of_the_process_go_where_the_url_has_none() {
        let s3 = |url| match lent(url) {
            Backend::S3(s3) => (s3.access_key, s3.secret_access_key),
            other => panic!("{other:?}"),
        };
        assert_eq!(s3("s3://b/p"), ("id".to_owned(), "own".to_owned()));
        let named = s3("s3://b/p?access-key=k&secret-access-key=s");
        assert_eq!(named, ("k".to_owned(), "s".to_owned()));
        match lent("azure://b/p") {
            Backend::AzureBlobStorage(azure) => {
                assert_eq!((&*azure.account_name, &*azure.shared_key), ("id", "own"));
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(lent("/p"), backend_of_url("/p").unwrap().backend.unwrap());
    }

    #[test]
    fn only_the_key_of_a_google_service_account_is_lent() {
        let place = backend_of_url("gcs://b/p").unwrap();
        for (kind, refusal) in [
            ("service_account", None),
            ("authorized_user", Some("personal Google login")),
            ("external_account", Some("not the key of a service account")),
        ] {
            let file = format!(r#"{{"type": "{kind}"}}"#);
            let access = CloudAccess {
                gcs_credentials: Some(Secret::new(file)),
                ..CloudAccess::default()
            };
            let mut lent = place.clone();
            access.lend_keys(&mut lent).unwrap();
            assert_eq!(has_credentials(&lent), refusal.is_none(), "{kind}");
            let why = access.why_no_keys(&place).unwrap_or_default();
            assert!(
                refusal.map_or(why.is_empty(), |text| why.contains(text)),
                "{why}"
            );
        }
    }
}
