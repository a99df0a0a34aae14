//! Records the full backups of BR, and pins the oldest one.

use std::collections::BTreeSet;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use pitr_archive::Archive;
use pitr_archive::open::MetaNames;
use pitr_buckets::json;
use pitr_buckets::storage::path_within;
use pitr_catalog::holds;
use pitr_catalog::time_gate::Limit;
use pitr_failure::{Code, Failure};
use pitr_format::chain::ChainLink;
use pitr_format::{Ts, r_keys};
use pitr_notation::time;
use pitr_storage::SharedStorage;
use serde::{Deserialize, Serialize};

use crate::br::files;
use crate::br::listing::{self, Folder, Kind};

/// Begins the name of the pin.
pub const PIN_PREFIX: &str = "br-full-backup-";

const PATH: &str = "tikv-pitr/br-backups.json";

/// An older listing allows no deletion, and promises nothing.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// Once in this period, and before the pin advances, the listing also looks for backups in the folder of another one.
const EXHAUSTIVE_PERIOD_MS: u64 = 24 * 3_600_000;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Listing {
    pub(super) url: String,
    listed_at: u64,
    /// Earlier sidecars may not have logged the rows of a column change.
    pub(super) has_rewrites_since: u64,
    /// The start of the retention period.
    pub(super) retained_from: u64,
    pub(super) folders: Vec<Folder>,
    /// The times of the unconfirmed backups, also of those that cannot be listed or read at present.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unconfirmed: BTreeSet<u64>,
}

impl Listing {
    pub(super) async fn read(archive: &Archive) -> Result<Option<Self>, Failure> {
        Ok(json::read_result(archive.storage(), PATH).await?)
    }

    pub(super) fn is_current(&self, archive: &Archive) -> bool {
        time::lag(
            archive.info.log_max.unwrap_or_default(),
            Ts::new(self.listed_at),
        ) < MAX_AGE
    }

    /// Returns the time and the folder of each backup of this cluster and of the time of its log, oldest first.
    pub(super) fn of_log(&self, archive: &Archive) -> Vec<(Ts, &Folder)> {
        let own = archive
            .info
            .backup_meta
            .as_ref()
            .map(|meta| meta.cluster_id);
        let mut usable = Vec::new();
        for folder in &self.folders {
            if let Kind::Full { cluster_id, at } = folder.kind
                && Some(cluster_id) == own
                && at >= archive.info.log_min().get()
                && Limit::Clock(Ts::new(self.listed_at)).allows(Ts::new(at))
            {
                usable.push((Ts::new(at), folder));
            }
        }
        usable.sort_by_key(|(at, _)| *at);
        usable
    }

    /// Those of [`Listing::of_log`] that lack no file.
    pub(super) fn usable(&self, archive: &Archive) -> Vec<(Ts, &Folder)> {
        let mut usable = self.of_log(archive);
        usable.retain(|(_, folder)| folder.damaged_file.is_none());
        usable
    }

    /// Checks the files of new backups. If `is_exhaustive`, also those of damaged ones, and of the one on which the pin relies.
    async fn check_files(
        &mut self,
        archive: &Archive,
        backups: &SharedStorage,
        is_exhaustive: bool,
    ) -> Result<(), Failure> {
        let mut checked = BTreeSet::new();
        while let Some(path) = self.next_to_check(archive, is_exhaustive, &checked) {
            let damaged_file = files::find_damaged(backups, &path).await?;
            if let Some(folder) = self.folders.iter_mut().find(|folder| folder.path == path) {
                (folder.is_checked, folder.damaged_file) = (true, damaged_file);
            }
            checked.insert(path);
        }
        Ok(())
    }

    fn next_to_check(
        &self,
        archive: &Archive,
        is_exhaustive: bool,
        checked: &BTreeSet<String>,
    ) -> Option<String> {
        let needed_from = self.needed_from(archive);
        let is_due = |at: Ts, folder: &Folder| {
            let is_decisive = at == needed_from || folder.damaged_file.is_some();
            !checked.contains(&folder.path)
                && (!folder.is_checked || (is_exhaustive && is_decisive))
        };
        self.of_log(archive)
            .into_iter()
            .find(|(at, folder)| is_due(*at, folder))
            .map(|(_, folder)| folder.path.clone())
    }

    /// Records when the backups of the next listing have appeared, and which are unconfirmed. Returns the times of those.
    fn date(&self, folders: &mut [Folder], now: Ts, is_first: bool) -> BTreeSet<u64> {
        let mut unconfirmed = self.unconfirmed.clone();
        unconfirmed.extend(self.folders.iter().filter_map(Folder::unconfirmed_time));

        for folder in folders {
            let before = self.folders.iter().find(|known| known.path == folder.path);
            let was_unconfirmed = before.is_some_and(|known| known.is_unconfirmed);

            let Kind::Full { at, .. } = folder.kind else {
                // Its time is not known, so it may be one of the interruption.
                let is_new = before.is_none() && folder.kind == Kind::Unreadable;
                folder.is_unconfirmed = was_unconfirmed || (is_first && is_new);
                continue;
            };
            match self.folders.iter().find(|known| known.kind == folder.kind) {
                Some(known) => folder.finished_by = known.finished_by,
                None => {
                    folder.finished_by = now.get();
                    let is_new = at > self.listed_at;
                    if (is_new && is_first) || (!is_new && was_unconfirmed) {
                        unconfirmed.insert(at);
                    }
                }
            }
            folder.is_unconfirmed = unconfirmed.contains(&at);
        }
        unconfirmed
    }

    /// Returns the start of the log that BR needs. A backup whose time is unknown may need all of it, and missing files may still arrive.
    fn needed_from(&self, archive: &Archive) -> Ts {
        let usable = self.usable(archive);
        let is_certain = self.folders.iter().all(|folder| {
            !matches!(folder.kind, Kind::Unfinished | Kind::Unreadable)
                && folder.damaged_file.is_none()
        });
        let before_period = usable
            .iter()
            .rfind(|(at, folder)| at.get() <= self.retained_from && !folder.is_unconfirmed);
        before_period
            .or(usable.first().filter(|_| is_certain))
            .map_or(archive.info.log_min(), |(at, _)| *at)
    }
}

/// The arguments of [`update`].
pub struct Update {
    /// Contains the full backups.
    pub backups: SharedStorage,
    /// Its URL for `br`, without credentials.
    pub url: String,
    /// `None` retains the log of every backup.
    pub retention: Option<Duration>,
    /// The time of PD.
    pub now: Ts,
    /// The checkpoint in PD.
    pub checkpoint: Option<Ts>,
    /// Whether another process made the previous listing. Anything may have happened since.
    pub is_first: bool,
}

/// Lists the full backups, and moves the pin. If they cannot be listed, the pin stays, or is created at the start of the log.
pub async fn update(archive: &Archive, update: Update) -> Result<(), Failure> {
    if !try_update(archive, &update, update.is_first).await? {
        try_update(archive, &update, true).await?;
    }
    Ok(())
}

/// Pins the whole log if the backups cannot be read, unless there is a pin already.
async fn pin_on_failure<T>(archive: &Archive, result: Result<T, Failure>) -> Result<T, Failure> {
    if result.is_err() && pin(archive).is_none() {
        holds::move_pin(archive, PIN_PREFIX, archive.info.log_min()).await?;
    }
    result
}

/// Returns false, and changes nothing, if the pin would advance after a listing that may have overlooked a backup.
async fn try_update(
    archive: &Archive,
    update: &Update,
    must_list_all: bool,
) -> Result<bool, Failure> {
    let own_folder = folder_within(&archive.info.uri, &update.url)?;
    let previous = Listing::read(archive).await?;
    let cached = previous
        .as_ref()
        .filter(|previous| previous.url == update.url);
    let period = |at: Ts| at.physical_ms() / EXHAUSTIVE_PERIOD_MS;
    let is_exhaustive = must_list_all
        || cached.is_none_or(|listing| period(Ts::new(listing.listed_at)) != period(update.now));
    let listed = listing::folders(
        &update.backups,
        own_folder.as_deref(),
        cached.map_or(&[], |listing| &listing.folders),
        is_exhaustive,
    )
    .await;
    let mut folders = pin_on_failure(archive, listed).await?;
    let mut unconfirmed = match cached {
        Some(cached) => cached.date(&mut folders, update.now, update.is_first),
        None => BTreeSet::new(),
    };
    unconfirmed.retain(|at| *at >= archive.info.log_min().get());
    let had_older_sidecars = match &previous {
        Some(previous) if update.is_first => {
            has_older_writer(archive, Ts::new(previous.listed_at)).await?
        }
        _ => false,
    };
    let checkpoint = archive
        .info
        .log_max
        .unwrap_or_default()
        .min(update.checkpoint.unwrap_or(Ts::MAX));
    let mut listing = Listing {
        url: update.url.clone(),
        listed_at: update.now.get(),
        has_rewrites_since: previous
            .filter(|_| !had_older_sidecars)
            .map_or(update.now.get(), |previous| previous.has_rewrites_since),
        retained_from: update.retention.map_or(0, |period| {
            time::start_of_period(checkpoint, time::local_now(), period).get()
        }),
        folders,
        unconfirmed,
    };
    let checked = listing
        .check_files(archive, &update.backups, is_exhaustive)
        .await;
    pin_on_failure(archive, checked).await?;

    let needed_from = listing.needed_from(archive);
    let is_advance = !archive
        .catalog()
        .holds
        .iter()
        .any(|hold| hold.name.starts_with(PIN_PREFIX) && hold.at >= needed_from);
    if is_advance && !is_exhaustive {
        return Ok(false);
    }

    holds::move_pin(archive, PIN_PREFIX, needed_from).await?;
    let encoded = json::encode(&listing);
    archive.storage().put(PATH, encoded.into()).await?;
    Ok(true)
}

/// The folder of the archive, without a trailing slash, if it is below the location of the backups.
pub(super) fn folder_within(archive: &str, backups: &str) -> Result<Option<String>, Failure> {
    let Some(path) = path_within(archive, backups) else {
        return Ok(None);
    };
    let path = path.to_string_lossy();
    if path.is_empty() {
        let failure = Failure::new(Code::BadArguments, "`br-backups` is the archive itself");
        return Err(failure
            .at(backups)
            .action("specify the location of the full backups"));
    }
    // The path of a directory is already decoded.
    if archive.starts_with("local:") {
        return Ok(Some(path.into_owned()));
    }
    Ok(Some(
        percent_decode_str(&path).decode_utf8_lossy().into_owned(),
    ))
}

/// The versions that omit the rows of a column change are those that omit keys with the prefix `r`.
pub async fn has_older_writer(archive: &Archive, since: Ts) -> Result<bool, Failure> {
    let mut names = MetaNames::since(archive.storage(), since).await?;
    while let Some(meta) = names.next().await? {
        if ChainLink::of(&meta.object.path).is_some_and(r_keys::may_be_omitted_by) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails unless a recent [`update`] has pinned the log.
pub async fn require_pin(archive: &Archive) -> Result<(), Failure> {
    if pin(archive).is_some()
        && Listing::read(archive)
            .await?
            .is_some_and(|listing| listing.is_current(archive))
    {
        return Ok(());
    }
    let failure = Failure::new(
        Code::ObjectNotFound,
        "the full backups of BR were not listed within the last hour",
    );
    Err(failure
        .effect("nothing was removed")
        .action("check that this process can list and read `br-backups`"))
}

pub(super) fn pin(archive: &Archive) -> Option<&str> {
    archive
        .catalog()
        .holds
        .iter()
        .map(|hold| hold.name.as_str())
        .find(|name| name.starts_with(PIN_PREFIX))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_archive::Env;
    use pitr_format::backup_meta::{self, LogBackupMeta};
    use pitr_format::object_name::checkpoint_path;
    use pitr_proto::backup::{BackupMeta, File};
    use prost::Message;

    use super::*;

    const AT: u64 = 150;
    const FULL: Kind = Kind::Full {
        cluster_id: 7,
        at: AT,
    };

    /// Lists one folder in each of these states, the first time after an interruption from 100 to 200.
    fn is_unconfirmed_after(states: &[Option<Kind>]) -> bool {
        let mut listing = Listing {
            listed_at: 100,
            ..Listing::default()
        };
        for (now, state) in (200..).zip(states) {
            let folder = state.map(|kind| Folder::new("a/", None, kind));
            let mut folders = Vec::from_iter(folder);
            listing.unconfirmed = listing.date(&mut folders, Ts::new(now), now == 200);
            listing.folders = folders;
            listing.listed_at = now;
        }
        listing.folders[0].is_unconfirmed
    }

    #[test]
    fn a_backup_stays_unconfirmed_while_it_cannot_be_read_or_listed() {
        let (full, unreadable) = (Some(FULL), Some(Kind::Unreadable));
        let unfinished = Some(Kind::Unfinished);
        for between in [full, unreadable, unfinished, None] {
            let states = [full, between, between, full, full];
            assert!(is_unconfirmed_after(&states), "{between:?}");
        }
        assert!(is_unconfirmed_after(&[unreadable, unreadable, full, full]));

        // It was still running after the interruption.
        assert!(!is_unconfirmed_after(&[unfinished, unreadable, full]));
    }

    /// A log from 1 to 90.
    async fn log() -> SharedStorage {
        let log = pitr_storage::open_url("memory://").unwrap();
        let head = backup_meta::encode(&LogBackupMeta {
            cluster_id: 7,
            cluster_version: String::new(),
            start_ts: Ts::new(1),
            backup_schema_version: 1,
        });
        log.put("backupmeta", head.into()).await.unwrap();
        let checkpoint = Bytes::copy_from_slice(&90_u64.to_le_bytes());
        log.put(&checkpoint_path(1), checkpoint.into())
            .await
            .unwrap();
        log
    }

    async fn pins_after(log: &SharedStorage, backups: &SharedStorage) -> Vec<u64> {
        let arguments = Update {
            backups: backups.clone(),
            url: "s3://b/full".to_owned(),
            retention: None,
            now: Ts::new(100),
            checkpoint: None,
            is_first: false,
        };
        let before = Archive::open(log.clone(), Env::default()).await.unwrap();
        update(&before, arguments).await.unwrap();

        let after = Archive::open(log.clone(), Env::default()).await.unwrap();
        Vec::from_iter(after.catalog().holds.iter().map(|hold| hold.at.get()))
    }

    #[tokio::test]
    async fn the_pin_does_not_advance_to_a_backup_that_has_lost_a_file() {
        let (log, backups) = (log().await, pitr_storage::open_url("memory://").unwrap());
        for at in [20, 30] {
            let file = File {
                name: "1/a.sst".to_owned(),
                size: 3,
                ..File::default()
            };
            let meta = BackupMeta {
                cluster_id: 7,
                end_version: at,
                files: vec![file],
                ..BackupMeta::default()
            };
            for (name, bytes) in [
                ("backupmeta", meta.encode_to_vec()),
                ("1/a.sst", vec![0; 3]),
            ] {
                let path = format!("{at}/{name}");
                backups.put(&path, bytes.into()).await.unwrap();
            }
        }
        assert_eq!(pins_after(&log, &backups).await, [20]);

        // The second backup was complete when it was first listed.
        for path in ["20/backupmeta", "30/1/a.sst"] {
            backups.delete(path).await.unwrap();
        }
        assert_eq!(pins_after(&log, &backups).await, [1]);

        let archive = Archive::open(log, Env::default()).await.unwrap();
        let mut listing = Listing::read(&archive).await.unwrap().unwrap();
        assert_eq!(listing.folders[0].damaged_file.as_deref(), Some("1/a.sst"));
        assert!(listing.usable(&archive).is_empty());
        listing.retained_from = 50;
        assert_eq!(listing.needed_from(&archive), Ts::new(1));

        backups.put("30/1/a.sst", "sst".into()).await.unwrap();
        listing.check_files(&archive, &backups, true).await.unwrap();
        assert_eq!(listing.needed_from(&archive), Ts::new(30));
    }

    #[tokio::test]
    async fn the_pin_does_not_pass_a_backup_between_the_store_folders_of_another() {
        let log = log().await;
        let backups = pitr_storage::open_url("memory://").unwrap();
        let add_backup = async |path: &str, start_version: u64, end_version: u64| {
            let meta = BackupMeta {
                cluster_id: 7,
                start_version,
                end_version,
                ..BackupMeta::default()
            };
            backups
                .put(path, meta.encode_to_vec().into())
                .await
                .unwrap();
        };

        // An incremental backup, whose first store fills a page of the listing.
        add_backup("a/backupmeta", 5, 10).await;
        for number in 0..1000 {
            let path = format!("a/1/{number}_write.sst");
            backups.put(&path, Bytes::new().into()).await.unwrap();
        }
        assert_eq!(pins_after(&log, &backups).await, [1]);

        add_backup("a/2026/backupmeta", 0, 20).await;
        add_backup("b/backupmeta", 0, 30).await;
        assert_eq!(pins_after(&log, &backups).await, [20]);
    }

    #[test]
    fn the_archive_may_be_below_the_backups_but_not_the_same_location() {
        let folder = |archive| folder_within(archive, "s3://b/tidb");
        assert_eq!(
            folder("s3://b/tidb/a%20b/log"),
            Ok(Some("a b/log".to_owned()))
        );
        assert_eq!(folder("s3://b/tidb-log"), Ok(None));
        assert_eq!(folder("s3://b/tidb").unwrap_err().code, Code::BadArguments);
    }
}
