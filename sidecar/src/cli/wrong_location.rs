//! Explains a storage URL that names no archive: it is empty, or the archives are further down.

use std::time::Duration;

use clap::ArgMatches;
use pitr_buckets::StorageUrl;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::object_name::BACKUP_META;
use pitr_storage::{Storage, StorageError};
use tokio::time::timeout;

use super::{Outcome, interruptible};

/// These begin a new archive or snapshot, or only test a storage.
const WRITERS: [&str; 5] = ["serve", "log start", "backup txn", "check", "speed-test"];
/// These would describe any location as an archive without contents.
const LISTERS: [&str; 4] = ["archive ls", "estimate", "keep", "snapshot list"];
/// The ids of the flags that name a storage to read.
const FLAGS: [&str; 3] = ["storage", "from", "base"];

/// An archive that has lost its `backupmeta`, or an unfinished snapshot, still has an object that begins with one of these.
const REMAINS: [&str; 6] = [
    "backup.lock",
    "v1/",
    "tikv-pitr/catalog",
    "tikv-pitr/bases/",
    "tikv-pitr/states/",
    "tikv-pitr/start.json",
];
/// The search skips the rest of a folder at this depth, once it has seen a page of it.
const MAX_DEPTH: usize = 4;
const MAX_NAMED: usize = 10;
const MAX_PAGES: usize = 200;
const PAGE: usize = 100;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The storages that a command expects to hold an archive or a snapshot.
pub(super) struct Locations {
    command: String,
    urls: Vec<StorageUrl>,
}

impl Locations {
    pub fn of(mut matches: &ArgMatches) -> Self {
        let mut names = Vec::new();
        while let Some((name, inner)) = matches.subcommand() {
            names.push(name);
            matches = inner;
        }
        let command = names.join(" ");
        let url = |flag| matches.try_get_one::<StorageUrl>(flag).ok()?.cloned();
        let urls = match WRITERS.contains(&&*command) {
            true => Vec::new(),
            false => FLAGS.into_iter().filter_map(url).collect(),
        };
        Locations { command, urls }
    }

    async fn require_archive(&self) -> Outcome {
        if let Some((uri, contents)) = first_without_archive(&self.urls).await
            // `archive ls` also shows the leftovers of a speed test.
            && (self.command != "archive ls" || matches!(contents, Contents::Archives(_)))
        {
            return Err(contents.failure(&uri).effect("nothing was read or changed"));
        }
        Ok(Exit::Ok)
    }

    /// Runs the command. Most commands fail by themselves, so only a failure costs requests.
    pub async fn run(self, command: impl Future<Output = Outcome>) -> Outcome {
        if LISTERS.contains(&&*self.command) {
            interruptible(|| self.require_archive()).await?;
        }

        let failure = match command.await {
            Err(failure) => failure,
            succeeded => return succeeded,
        };
        let suspects = match failure.code {
            Code::NoBackupMeta => &self.urls[..],
            code if code.exit() == Exit::NotFound || code == Code::OtherClustersArchive => {
                &self.urls[..self.urls.len().min(1)]
            }
            _ => &[],
        };
        Err(match first_without_archive(suspects).await {
            // A promotion can do without the archive, and its advice says how.
            Some((uri, contents @ (Contents::Nothing | Contents::Other(_))))
                if failure.code == Code::NoBackupMeta && self.command == "standby promote" =>
            {
                contents
                    .failure(&uri)
                    .effect(failure.effect)
                    .action(failure.action)
            }
            Some((uri, contents)) if failure.code == Code::NoBackupMeta => {
                contents.failure(&uri).effect(failure.effect)
            }
            Some((uri, contents)) => contents.failure(&uri).effect("nothing was read or changed"),
            None => failure,
        })
    }
}

/// What a storage holds instead of an archive.
#[derive(Debug, PartialEq, Eq)]
enum Contents {
    Nothing,
    /// The folders of archives or snapshots; one more than [`MAX_NAMED`] at most.
    Archives(Vec<String>),
    /// Other objects, such as this one.
    Other(String),
}

impl Contents {
    fn failure(&self, uri: &str) -> Failure {
        let failure = |what: String| Failure::new(Code::NoBackupMeta, what).at(uri);
        let check_url = "check the URL, and that the storage is mounted. If the archive is lost, restore from its second copy";
        match self {
            Contents::Nothing => {
                failure("the storage holds no archive: it is empty".to_owned()).action(check_url)
            }
            Contents::Other(object) => failure(format!(
                "the storage holds no archive, only other objects such as {object:?}"
            ))
            .action(check_url),
            Contents::Archives(folders) => {
                let (place, options) = uri.split_at(uri.find('?').unwrap_or(uri.len()));
                let url = |folder| format!("{}/{folder}{options}", place.trim_end_matches('/'));
                let mut urls = Vec::from_iter(folders.iter().take(MAX_NAMED).map(url));
                urls.extend((folders.len() > MAX_NAMED).then(|| "and more".to_owned()));
                failure(format!(
                    "the storage holds no archive itself, but these are below it: {}",
                    urls.join(", ")
                ))
                .action("add the folder of the archive to the URL")
            }
        }
    }
}

/// A storage that cannot be examined is passed over: the command reports that itself.
async fn first_without_archive(urls: &[StorageUrl]) -> Option<(String, Contents)> {
    for storage in urls.iter().filter_map(|url| url.open_existing().ok()) {
        if let Ok(Ok(Some(contents))) = timeout(SEARCH_TIMEOUT, examine(storage.as_ref())).await {
            return Some((storage.uri(), contents));
        }
    }
    None
}

/// Returns `None` if the storage holds an archive or a snapshot, or the remains of one.
async fn examine(storage: &dyn Storage) -> Result<Option<Contents>, StorageError> {
    if storage.head(BACKUP_META).await?.is_some() {
        return Ok(None);
    }
    for prefix in REMAINS {
        if !storage.list_after(prefix, "", 1).await?.is_empty() {
            return Ok(None);
        }
    }

    let mut folders = Vec::new();
    let mut first = None;
    let mut after = String::new();
    for _ in 0..MAX_PAGES {
        let page = storage.list_after("", &after, PAGE).await?;
        for path in page.iter().map(|listed| &listed.object.path) {
            first.get_or_insert_with(|| path.clone());
            if *path <= after {
                continue;
            }
            after = match path.rsplit_once('/') {
                Some((folder, BACKUP_META)) => {
                    folders.push(folder.to_owned());
                    end_of(folder)
                }
                _ => path.clone(),
            };
        }
        if page.len() < PAGE || folders.len() > MAX_NAMED {
            break;
        }
        if let Some((depth, _)) = after.match_indices('/').nth(MAX_DEPTH - 1) {
            after = end_of(&after[..depth]);
        }
    }

    folders.truncate(MAX_NAMED + 1);
    Ok(Some(match first {
        None => Contents::Nothing,
        Some(object) if folders.is_empty() => Contents::Other(object),
        Some(_) => Contents::Archives(folders),
    }))
}

/// A name that sorts after everything in the folder: `0` follows `/`.
fn end_of(folder: &str) -> String {
    format!("{folder}0")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn contents_of(names: &[&str]) -> Option<Contents> {
        let directory = tempfile::tempdir().unwrap();
        for name in names {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let url = StorageUrl::from(format!("local://{}", directory.path().display()));
        examine(url.open().unwrap().as_ref()).await.unwrap()
    }

    #[tokio::test]
    async fn archives_are_found_behind_many_other_objects_and_without_their_snapshots() {
        let chunks = Vec::from_iter((0..3 * PAGE).map(|number| format!("a/b/c/d/{number}")));
        let mut names = Vec::from_iter(chunks.iter().map(String::as_str));
        names.extend([
            "eu/prod/backupmeta",
            "eu/prod/tikv-pitr/bases/1/backupmeta",
            "tikv-pitr/test/backupmeta",
        ]);
        let folders = ["eu/prod", "tikv-pitr/test"].map(str::to_owned);
        assert_eq!(
            contents_of(&names).await,
            Some(Contents::Archives(folders.into()))
        );
    }

    #[tokio::test]
    async fn a_damaged_archive_is_not_a_wrong_location() {
        assert_eq!(contents_of(&["tikv-pitr/bases/1/backupmeta"]).await, None);
        assert_eq!(contents_of(&[".DS_Store"]).await, Some(Contents::Nothing));
    }
}
