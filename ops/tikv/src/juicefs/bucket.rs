//! Finds the bucket of a JuiceFS volume. Its credentials come from the settings of the volume, or else from where this process has
//! those of other storages.

use pitr_failure::{Code, Failure};
use pitr_storage::Location;
use pitr_storage::cloud::{CloudAccess, ObjectHistory, Retention};
use pitr_volume::setting::Setting;

/// Reads the value of the key `setting` of a volume.
pub fn parse_setting(value: &[u8]) -> Result<Setting, Failure> {
    Setting::parse(value).map_err(unknown)
}

/// Where the objects of a volume are. `url`: the bucket, if it is not the one of the settings.
pub fn location(setting: &Setting, url: Option<&str>) -> Result<Location, Failure> {
    Ok(Location::parse(
        &setting.objects_url(url).map_err(unknown)?,
    )?)
}

/// Opens the deleted objects of a bucket; `None` for a directory, which keeps none.
pub fn history(
    setting: &Setting,
    place: &Location,
    clouds: &CloudAccess,
) -> Result<Option<ObjectHistory>, Failure> {
    Ok(match place {
        Location::Cloud(cloud) => Some(cloud.history(clouds)?.with_tags(setting.tags())),
        _ => None,
    })
}

/// For how long the bucket of a volume with these settings keeps what is deleted from now on. A directory need not be on this machine.
pub async fn retention(setting: &Setting, clouds: &CloudAccess) -> Result<Retention, Failure> {
    match history(setting, &location(setting, None)?, clouds)? {
        Some(history) => Ok(history.retention().await?),
        None => Ok(Retention::Nothing),
    }
}

fn unknown(why: String) -> Failure {
    Failure::new(Code::UnknownBucket, why)
        .action("specify the bucket with `--bucket` and a storage URL: `s3://BUCKET?endpoint=URL`")
}
