//! Records of the objects that `undelete` showed again, in the bucket that has them. They are written before the objects are shown, so that
//! whatever ends it, each of these objects can be hidden again, and no other is.

use pitr_buckets::json;
use pitr_failure::{Code, Failure};
use pitr_storage::cloud::Visibility;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::bucket::Bucket;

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

/// Begins the name under which a recovery records its objects, in the place of that of a restored volume.
const RECOVERY: &str = "tikv-pitr-recover-";

/// Whose records are meant, by the name of their copy.
pub type Readers<'a> = &'a dyn Fn(Option<&str>) -> bool;

/// A name for the records of a new recovery.
pub fn recovery_reader() -> String {
    format!("{RECOVERY}{}", Uuid::new_v4().simple())
}

/// Whether these are the records of a recovery.
pub fn is_of_recovery(copy: Option<&str>) -> bool {
    copy.is_some_and(|copy| copy.starts_with(RECOVERY))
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

/// The objects of a record; `None` if they were shown for others.
pub async fn read(
    bucket: &Bucket,
    path: &str,
    readers: Readers<'_>,
) -> Result<Option<Vec<String>>, Failure> {
    let text = bucket.storage().get(path).await?;
    let damaged = |why: String| {
        let what = format!("cannot read the list of undeleted objects: {why}");
        Failure::new(Code::UnknownBucket, what)
            .at(format!("{path} in {}", bucket.uri()))
            .action("use the version of tikv-pitr that wrote the list, or delete it: `juicefs gc --delete` also hides the objects")
    };
    let record: Record =
        serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
    if record.version != VERSION {
        return Err(damaged(format!("it has format version {}", record.version)));
    }
    Ok(readers(record.copy.as_deref()).then_some(record.objects))
}
