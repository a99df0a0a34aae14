//! Tries with an object of our own whether deleted objects of a bucket can be shown again. Settings and permissions may say anything:
//! this is the answer of the service itself, before anything else is changed.

use pitr_storage::cloud::Visibility;
use uuid::Uuid;

use super::bucket::Bucket;
use pitr_failure::Failure;

/// Where the object is written.
const FOLDER: &str = "tikv-pitr/trial/";
/// Versions of the object that are shown, one after the other: on some services the first step only makes the second one possible.
const STEPS: usize = 3;

/// Writes an object, deletes it and shows it again. Returns whether it could be read then: `false` means that the bucket keeps nothing of
/// what is deleted now.
pub async fn can_undelete(bucket: &Bucket) -> Result<bool, Failure> {
    let name = Uuid::new_v4().to_string();
    let (path, storage) = (format!("{FOLDER}{name}"), bucket.storage());
    let text = "Written to see whether deleted objects can be shown again here.\n";
    storage.put(&path, text.into()).await?;
    storage.delete(&path).await?;
    let mut is_shown = false;
    for _ in 0..STEPS {
        let mut listed = bucket.list(FOLDER).await?.into_iter();
        match listed
            .find(|object| object.name == name)
            .map(|object| object.visibility)
        {
            Some(Visibility::Hidden { version }) => bucket.show(&path, &version).await?,
            Some(Visibility::Shown) => {
                is_shown = storage.get(&path).await? == text.as_bytes();
                break;
            }
            None => break,
        }
    }
    storage.delete(&path).await?;
    Ok(is_shown)
}
