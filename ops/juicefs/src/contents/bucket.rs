//! The objects of a JuiceFS volume, with those that were deleted and that the bucket keeps.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use pitr_failure::Failure;
use pitr_storage::cloud::{CloudAccess, ObjectHistory, Retention, Visibility};
use pitr_storage::{Location, SharedStorage};
use pitr_tikv::juicefs::bucket::{history, location, parse_setting};
use pitr_volume::setting::Setting;

/// The folder of a volume in its bucket.
pub struct Bucket {
    storage: SharedStorage,
    /// `None` for a directory, which keeps nothing of what is deleted.
    history: Option<ObjectHistory>,
    directory: Option<PathBuf>,
    /// The settings of the volume.
    pub setting: Setting,
}

/// An object in a listing.
pub struct Object {
    /// Its name in its folder.
    pub name: String,
    /// Whether it was deleted.
    pub visibility: Visibility,
    /// Its size, if it is known.
    pub size: Option<u64>,
    /// When its contents were written, if that is known.
    pub written: Option<SystemTime>,
    /// It has to be retrieved from its storage class before it can be read.
    pub is_archived: bool,
}

impl Bucket {
    /// `setting`: the value of the key `setting` of the volume. `url`: where the bucket is, if not where the settings say.
    pub fn open(setting: &[u8], url: Option<&str>, clouds: &CloudAccess) -> Result<Self, Failure> {
        let setting = parse_setting(setting)?;
        let place = location(&setting, url)?;
        Ok(Bucket {
            storage: clouds.open_existing(&place)?,
            history: history(&setting, &place, clouds)?,
            directory: match place {
                Location::Local(directory) => Some(directory),
                _ => None,
            },
            setting,
        })
    }

    /// Where it is, without secrets.
    pub fn uri(&self) -> String {
        self.storage.uri()
    }

    /// For how long it keeps what is deleted from now on.
    pub async fn retention(&self) -> Result<Retention, Failure> {
        match &self.history {
            Some(history) => Ok(history.retention().await?),
            None => Ok(Retention::Nothing),
        }
    }

    /// Shows an object again, from the version that a listing named.
    pub async fn show(&self, path: &str, version: &str) -> Result<(), Failure> {
        match &self.history {
            Some(history) => Ok(history.show(path, version).await?),
            None => Ok(()),
        }
    }

    /// The objects in a folder. A server that cannot list versions is asked for a plain listing.
    pub async fn list(&self, folder: &str) -> Result<Vec<Object>, Failure> {
        let name_of = |path: &str| path.strip_prefix(folder).map(str::to_owned);
        if let Some(history) = &self.history
            && let Some(objects) = history.list_objects(folder).await?
        {
            let objects = objects.into_iter().filter_map(|(path, object)| {
                Some(Object {
                    name: name_of(&path)?,
                    visibility: object.visibility,
                    size: object.size,
                    written: object.written,
                    is_archived: object.is_archived,
                })
            });
            return Ok(objects.collect());
        }
        let objects = self
            .storage
            .list(folder)
            .await?
            .into_iter()
            .filter_map(|object| {
                let modified = |directory: &Path| {
                    directory
                        .join(&object.path)
                        .metadata()
                        .ok()?
                        .modified()
                        .ok()
                };
                Some(Object {
                    name: name_of(&object.path)?,
                    visibility: Visibility::Shown,
                    size: Some(object.size),
                    written: self.directory.as_deref().and_then(modified),
                    is_archived: false,
                })
            });
        Ok(objects.collect())
    }

    /// Its objects that can be read now.
    pub fn storage(&self) -> &SharedStorage {
        &self.storage
    }
}
