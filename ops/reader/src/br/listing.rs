//! Finds the backups below a location, and reads the header fields of their `backupmeta`.

use std::collections::BTreeMap;

use pitr_failure::{Code, Exit, Failure};
use pitr_storage::{ObjectInfo, SharedStorage};
use serde::{Deserialize, Serialize};

use super::fields::Fields;
use super::header::Header;

const PAGE: usize = 1000;
const MAX_FOLDERS: usize = 10_000;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Folder {
    /// Empty, or with a trailing slash.
    pub path: String,
    /// That of its `backupmeta`.
    version: Option<String>,
    pub kind: Kind,
    /// When it was first seen complete; zero if it was older than the first listing.
    #[serde(default)]
    pub finished_by: u64,
    /// It was taken while nothing listed the backups, as is one of a history that a rollback has discarded.
    #[serde(default)]
    pub is_unconfirmed: bool,
    /// Its files were compared with its `backupmeta`.
    #[serde(default)]
    pub is_checked: bool,
    /// A file that was missing or damaged then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged_file: Option<String>,
}

impl Folder {
    pub fn new(path: &str, version: Option<String>, kind: Kind) -> Self {
        Folder {
            path: path.to_owned(),
            version,
            kind,
            finished_by: 0,
            is_unconfirmed: false,
            is_checked: false,
            damaged_file: None,
        }
    }

    /// Takes over the result of the last check of its files, unless it is another backup by now.
    fn with_check_of(mut self, cached: &[Folder]) -> Self {
        let is_same = |known: &&Folder| {
            known.path == self.path && known.version == self.version && known.kind == self.kind
        };
        if let Some(known) = cached.iter().find(is_same) {
            self.is_checked = known.is_checked;
            self.damaged_file.clone_from(&known.damaged_file);
        }
        self
    }

    /// Returns the time of the backup, if that is known and the backup is unconfirmed.
    pub fn unconfirmed_time(&self) -> Option<u64> {
        match self.kind {
            Kind::Full { at, .. } if self.is_unconfirmed => Some(at),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Full {
        cluster_id: u64,
        at: u64,
    },
    /// A log, or an incremental, raw or transactional backup.
    Other,
    /// It is running or has failed.
    Unfinished,
    /// It is encrypted or damaged, or the storage refuses to read it.
    Unreadable,
}

/// `excluded` is the folder of the archive, whose snapshots look like backups. Unless `is_exhaustive`, the folders of the stores
/// within a cached backup are skipped, and with them a new backup there whose name begins with a digit.
pub(super) async fn folders(
    storage: &SharedStorage,
    excluded: Option<&str>,
    cached: &[Folder],
    is_exhaustive: bool,
) -> Result<Vec<Folder>, Failure> {
    let excluded_by = |path: &str| {
        excluded.filter(|folder| {
            path.strip_prefix(*folder)
                .is_some_and(|rest| rest.starts_with('/'))
        })
    };
    let (mut folders, mut after) = (BTreeMap::new(), String::new());
    loop {
        let page = storage.list_after("", &after, PAGE).await?;
        for listed in &page {
            let (path, name) = split(&listed.object.path);
            if excluded_by(path).is_some() {
                continue;
            }
            let mut version = listed.version.clone();
            let kind = match name {
                // This sorts before `backupmeta`.
                "backup.lock" => Kind::Unfinished,
                "backupmeta" => match cached.iter().find(|folder| {
                    folder.path == path
                        && version.is_some()
                        && folder.version == version
                        && folder.kind != Kind::Unfinished
                }) {
                    Some(folder) => folder.kind,
                    None => match read_kind(storage, &listed.object).await {
                        // Such as one in an archive tier. It must not keep the pin from moving, and is read again next time.
                        Err(failure) if failure.exit() != Exit::TryAgain => {
                            tracing::warn!(reason = failure.what, "a backup of BR cannot be read");
                            version = None;
                            Kind::Unreadable
                        }
                        kind => kind?,
                    },
                },
                _ => continue,
            };
            let folder = Folder::new(path, version, kind).with_check_of(cached);
            folders.insert(path.to_owned(), folder);
            if folders.len() > MAX_FOLDERS {
                let failure = Failure::new(
                    Code::BadArguments,
                    format!("`br-backups` has more than {MAX_FOLDERS} backups"),
                );
                return Err(failure.at(storage.uri()).action(
                    "delete old backups, or specify the location of this cluster's backups",
                ));
            }
        }
        let Some(last) = page.last().filter(|_| page.len() >= PAGE) else {
            return Ok(folders.into_values().collect());
        };
        if let Some(folder) = excluded_by(&last.object.path) {
            // `0` follows `/`.
            after = format!("{folder}0");
            continue;
        }
        after = match split(&last.object.path) {
            // The names of data files begin with a digit, and `:` follows `9`.
            (path, name) if name.ends_with(".sst") && name < ":" => {
                let backup = backup_of_store_folder(path, cached).filter(|_| !is_exhaustive);
                format!("{}:", backup.unwrap_or(path))
            }
            _ => last.object.path.clone(),
        };
    }
}

/// On S3 and in directories, BR writes a folder for each store. Returns the backup that `path` is such a folder of, if that is cached
/// and is not the root or the parent of another backup.
fn backup_of_store_folder<'a>(path: &'a str, cached: &[Folder]) -> Option<&'a str> {
    let (backup, store) = split(path.strip_suffix('/')?);
    let is_store = store.bytes().all(|byte| byte.is_ascii_digit());
    let within: Vec<&str> = cached
        .iter()
        .map(|folder| folder.path.as_str())
        .filter(|folder| folder.starts_with(backup))
        .collect();

    (is_store && !backup.is_empty() && within == [backup]).then_some(backup)
}

fn split(path: &str) -> (&str, &str) {
    path.split_at(path.rfind('/').map_or(0, |slash| slash + 1))
}

async fn read_kind(storage: &SharedStorage, meta: &ObjectInfo) -> Result<Kind, Failure> {
    Ok(match Header::read(Fields::of(storage, meta)).await? {
        None => Kind::Unreadable,
        Some(header) if header.is_full() => Kind::Full {
            cluster_id: header.cluster_id(),
            at: header.end_version(),
        },
        Some(_) => Kind::Other,
    })
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::{BackupMeta, File};
    use pitr_storage::StorageErrorKind;
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};
    use prost::Message;

    use super::*;

    #[test]
    fn only_the_store_folders_of_a_known_backup_without_nested_ones_are_skipped() {
        let cached = ["", "a/", "b/", "b/2026/"].map(|path| Folder::new(path, None, Kind::Other));

        assert_eq!(backup_of_store_folder("a/17/", &cached), Some("a/"));
        for path in ["", "17/", "a/", "a/2026-01/", "b/17/", "new/17/"] {
            assert_eq!(backup_of_store_folder(path, &cached), None, "{path}");
        }
        assert_eq!(backup_of_store_folder("17/", &cached[..1]), None);
    }

    #[tokio::test]
    async fn backups_are_found_behind_their_files_and_classified() {
        let storage = pitr_storage::open_url("memory://").unwrap();
        let full = BackupMeta {
            cluster_id: 7,
            end_version: 9,
            br_version: "v8.5.6".to_owned(),
            ..Default::default()
        };
        let large = BackupMeta {
            files: vec![
                File {
                    name: "f".repeat(999),
                    ..Default::default()
                };
                9000
            ],
            ..full.clone()
        };
        let mut objects = vec![
            ("a/backup.lock".to_owned(), vec![]),
            ("a/backupmeta".to_owned(), large.encode_to_vec()),
            (
                "b/c/backupmeta".to_owned(),
                BackupMeta {
                    start_version: 3,
                    ..full.clone()
                }
                .encode_to_vec(),
            ),
            (
                "d/backupmeta".to_owned(),
                BackupMeta {
                    is_txn_kv: true,
                    ..full.clone()
                }
                .encode_to_vec(),
            ),
            (
                "e/backupmeta".to_owned(),
                full.encode_to_vec()[..8].to_vec(),
            ),
            ("f/backup.lock".to_owned(), vec![]),
            ("g/backupmeta".to_owned(), full.encode_to_vec()),
            ("c/bases/9/backupmeta".to_owned(), full.encode_to_vec()),
        ];
        objects.extend((0..2 * PAGE).map(|number| (format!("c/v1/{number}.log"), vec![])));
        objects.extend((0..2 * PAGE).map(|number| (format!("a/{number}_write.sst"), vec![])));
        for (path, bytes) in objects {
            storage.put(&path, bytes.into()).await.unwrap();
        }
        let denied = Fault::Error(When::Before, StorageErrorKind::PermissionDenied);
        let rule = Rule::always(Call::Read, denied).on_names(|path| path.starts_with("g/"));
        let storage: SharedStorage = FaultyStorage::new(storage, FaultPlan::none().with(rule));
        let kinds: Vec<_> = folders(&storage, Some("c"), &[], true)
            .await
            .unwrap()
            .iter()
            .map(|folder| folder.kind)
            .collect();
        assert_eq!(
            kinds,
            [
                Kind::Full {
                    cluster_id: 7,
                    at: 9
                },
                Kind::Other,
                Kind::Other,
                Kind::Unreadable,
                Kind::Unfinished,
                Kind::Unreadable
            ]
        );
    }
}
