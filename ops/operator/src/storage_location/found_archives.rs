//! The archives in the folders of a StorageLocation: each gets a StorageLocation of its own, so that a new Kubernetes cluster knows what
//! others have left.

use std::collections::BTreeSet;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pitr_failure::Failure;
use pitr_format::object_name::BACKUP_META;
use pitr_storage::SharedStorage;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::api::{ApiError, KubernetesApi};
use crate::kinds::{GROUP, StorageLocation, VERSION};
use crate::objects::{OWNER_LABEL, Owner};
use crate::problem::Problem;

/// Folders of which archives are taken, so that a bucket that is full of other things does not fill etcd.
const MAX_ARCHIVES: usize = 200;
/// What a folder may have in a URL as it is.
const IN_URL: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Creates the StorageLocations that are missing. Those that exist stay as they are, as somebody may have changed them.
pub async fn adopt(
    api: &KubernetesApi,
    location: &StorageLocation,
    storage: &SharedStorage,
) -> Result<Result<(), Problem>, ApiError> {
    let owner = Owner::of(location);
    let known: Vec<StorageLocation> = api.list(OWNER_LABEL, &owner.uid).await?;
    let names: BTreeSet<_> = known
        .iter()
        .filter_map(|known| known.metadata.name.clone())
        .collect();
    let is_known = |folder: &str| names.contains(&child_name(&owner, folder));
    let room = MAX_ARCHIVES.saturating_sub(names.len());
    let folders = match new_archives(storage, is_known, room).await {
        Ok(folders) => folders,
        Err(failure) => return Ok(Err(failure.into())),
    };
    for folder in folders {
        let name = child_name(&owner, &folder);
        if api.get::<StorageLocation>(&name).await?.is_none() {
            api.apply(&manifest(location, &owner, &folder)).await?;
        }
    }
    Ok(Ok(()))
}

fn child_name(owner: &Owner, folder: &str) -> String {
    owner.name_of(&label(folder))
}

/// Up to `most` folders with an archive that is not known yet.
async fn new_archives(
    storage: &SharedStorage,
    is_known: impl Fn(&str) -> bool,
    most: usize,
) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for folder in storage.folders().await? {
        if found.len() == most {
            break;
        }
        if is_known(&folder) {
            continue;
        }
        if storage
            .head(&format!("{folder}/{BACKUP_META}"))
            .await?
            .is_some()
        {
            found.push(folder);
        }
    }
    Ok(found)
}

fn manifest(location: &StorageLocation, owner: &Owner, folder: &str) -> Value {
    let mut spec = json!({"url": below(&location.spec.url, folder)});
    for (name, value) in [
        ("credentials", &location.spec.credentials),
        ("serviceAccount", &location.spec.service_account),
        ("masterKey", &location.spec.master_key),
        ("masterKeySecret", &location.spec.master_key_secret),
    ] {
        if let Some(value) = value {
            spec[name] = json!(value);
        }
    }
    json!({
        "apiVersion": format!("{GROUP}/{VERSION}"),
        "kind": "StorageLocation",
        "metadata": owner.metadata(&child_name(owner, folder)),
        "spec": spec,
    })
}

/// The URL of a folder.
fn below(url: &str, folder: &str) -> String {
    let (place, options) = url.split_once('?').unwrap_or((url, ""));
    let folder = utf8_percent_encode(folder, IN_URL);
    let place = format!("{}/{folder}", place.trim_end_matches('/'));
    match options {
        "" => place,
        options => format!("{place}?{options}"),
    }
}

/// The folder as a part of a name in Kubernetes. Where that takes a change, a digest keeps two of them apart.
fn label(folder: &str) -> String {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let plain: String = folder
        .chars()
        .map(|c| if is_allowed(c) { c } else { '-' })
        .collect();
    let plain = plain.trim_matches('-');
    if plain == folder {
        return plain.to_owned();
    }
    let digest = hex::encode(&Sha256::digest(folder)[..3]);
    format!("{plain}-{digest}").trim_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::StorageLocationSpec;

    #[tokio::test]
    async fn only_folders_with_an_archive_count() {
        let storage = pitr_storage::open_url("memory://").unwrap();
        for object in ["a/backupmeta", "b/other", "backupmeta", "c/d/backupmeta"] {
            storage.put(object, "x".into()).await.unwrap();
        }
        let found = async |known: &str, most| {
            let is_known = |folder: &str| folder == known;
            new_archives(&storage, is_known, most).await.unwrap()
        };
        assert_eq!(found("", 9).await, ["a"]);
        assert!(found("a", 9).await.is_empty() && found("", 0).await.is_empty());
    }

    #[test]
    fn a_found_archive_is_reached_in_the_same_way() {
        let spec = StorageLocationSpec {
            url: "s3://bucket/all/?region=r".to_owned(),
            credentials: Some("keys".to_owned()),
            service_account: None,
            master_key: None,
            master_key_secret: None,
            find_archives: true,
        };
        let location = StorageLocation::new("old", spec);
        let found = manifest(&location, &Owner::of(&location), "main");
        assert_eq!(found["metadata"]["name"], "old-main");
        let spec: StorageLocationSpec = serde_json::from_value(found["spec"].clone()).unwrap();
        assert_eq!(spec.url, "s3://bucket/all/main?region=r");
        assert_eq!(spec.credentials.as_deref(), Some("keys"));
        // Otherwise each one would be searched again.
        assert!(!spec.find_archives);
    }

    #[test]
    fn folders_become_names_that_stay_different() {
        assert_eq!(label("main-2026"), "main-2026");
        assert_ne!(label("Main"), label("MAIN"));
        assert!(label("a_b").starts_with("a-b-"));
        assert!(!label("Ü").starts_with('-'));
        assert_eq!(below("s3://b", "a b"), "s3://b/a%20b");
    }
}
