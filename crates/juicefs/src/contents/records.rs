//! Records of the objects that `undelete` showed again, in the bucket that has them. They are written before the objects are shown, so that
//! whatever ends it, each of these objects can be hidden again, and no other is.

use pitr_storage::cloud::Visibility;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::bucket::Bucket;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::foundation::json;

/// Where they are, below the folder of the volume. JuiceFS lists the contents of files elsewhere.
const FOLDER: &str = "tikv-pitr/shown/";
/// The form that is written.
const VERSION: u32 = 1;

/// Some objects that were hidden, and are not any more.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    version: u32,
    /// The volume that was restored to read them; absent if they are read by way of `view`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    copy: Option<String>,
    objects: Vec<String>,
}

/// Objects of one record.
pub const MAX_OBJECTS: usize = 10_000;

/// Writes down that these objects were hidden.
pub async fn write(
    bucket: &Bucket,
    copy: Option<&str>,
    objects: Vec<String>,
) -> Result<(), Failure> {
    let record = Record {
        version: VERSION,
        copy: copy.map(str::to_owned),
        objects,
    };
    let text = json::encode(&record);
    let path = format!("{FOLDER}{}.json", Uuid::new_v4());
    Ok(bucket.storage().put(&path, text.into()).await?)
}

/// The names of all records.
pub async fn list(bucket: &Bucket) -> Result<Vec<String>, Failure> {
    let listed = bucket.list(FOLDER).await?.into_iter();
    let shown = listed.filter(|object| object.visibility == Visibility::Shown);
    Ok(shown
        .map(|object| format!("{FOLDER}{}", object.name))
        .collect())
}

/// The objects of a record; `None` if they were shown for another copy than this.
pub async fn read(
    bucket: &Bucket,
    path: &str,
    copy: Option<&str>,
) -> Result<Option<Vec<String>>, Failure> {
    let text = bucket.storage().get(path).await?;
    let damaged = |why: String| {
        let what = format!("the list of the objects that were shown cannot be read: {why}");
        Failure::new(Code::UnknownBucket, what)
            .at(format!("{path} in {}", bucket.uri()))
            .action("use the version of tikv-pitr that wrote it, or delete it: `juicefs gc --delete` hides the objects too")
    };
    let record: Record =
        serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
    if record.version != VERSION {
        return Err(damaged(format!("it has the form {}", record.version)));
    }
    Ok((record.copy.as_deref() == copy).then_some(record.objects))
}
