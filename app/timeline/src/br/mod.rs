//! Full backups of `br backup full`, which `br restore point` needs together with the log.
//!
//! The coordinator lists them, and pins the log from the oldest one that a retained time needs. Every truncation honors that pin, also in
//! older versions. The listing is stored in `tikv-pitr/br-backups.json`, from which [`BrWindow`] is derived.

mod listing;
mod window;

use std::time::Duration;

use percent_encoding::percent_decode_str;
use pitr_archive::Archive;
use pitr_archive::open::MetaNames;
use pitr_failure::{Code, Failure};
use pitr_format::chain::ChainLink;
use pitr_format::{Ts, r_keys};
use pitr_foundation::storage::path_within;
use pitr_foundation::{json, time};
use pitr_storage::SharedStorage;
use serde::{Deserialize, Serialize};

use self::listing::{Folder, Kind};
pub use self::window::{BrExclusion, BrPeriod, BrWindow};
use crate::holds;

/// Begins the name of the pin.
pub const PIN_PREFIX: &str = "br-full-backup-";
const PATH: &str = "tikv-pitr/br-backups.json";
/// An older listing allows no deletion, and promises nothing.
const MAX_AGE: Duration = Duration::from_secs(3600);

#[derive(Default, Serialize, Deserialize)]
struct Listing {
    url: String,
    listed_at: u64,
    /// Earlier sidecars may not have logged the rows of a column change.
    has_rewrites_since: u64,
    /// The start of the retention period.
    retained_from: u64,
    folders: Vec<Folder>,
}

impl Listing {
    async fn read(archive: &Archive) -> Result<Option<Self>, Failure> {
        Ok(json::read_result(archive.storage(), PATH).await?)
    }

    fn is_current(&self, archive: &Archive) -> bool {
        time::lag(
            archive.info.log_max.unwrap_or_default(),
            Ts::new(self.listed_at),
        ) < MAX_AGE
    }

    /// Returns the time and the folder of each backup of this cluster and of the time of its log, oldest first.
    fn usable(&self, archive: &Archive) -> Vec<(Ts, &Folder)> {
        let own = archive
            .info
            .backup_meta
            .as_ref()
            .map(|meta| meta.cluster_id);
        let mut usable = Vec::new();
        for folder in &self.folders {
            if let Kind::Full { cluster_id, at } = folder.kind
                && Some(cluster_id) == own
                && (archive.info.log_min().get()..=self.listed_at).contains(&at)
            {
                usable.push((Ts::new(at), folder));
            }
        }
        usable.sort_by_key(|(at, _)| *at);
        usable
    }

    /// Records when the backups of the next listing have appeared.
    fn date(&self, folders: &mut [Folder], update: &Update) {
        for folder in folders {
            let Kind::Full { at, .. } = folder.kind else {
                continue;
            };
            (folder.finished_by, folder.is_unconfirmed) =
                match self.folders.iter().find(|known| known.kind == folder.kind) {
                    Some(known) => (known.finished_by, known.is_unconfirmed),
                    None => (update.now.get(), update.is_first && at > self.listed_at),
                };
        }
    }

    /// Returns the start of the log that BR needs. A backup whose time is unknown may need all of it.
    fn needed_from(&self, archive: &Archive) -> Ts {
        let usable = self.usable(archive);
        let is_certain = self
            .folders
            .iter()
            .all(|folder| !matches!(folder.kind, Kind::Unfinished | Kind::Unreadable));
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
    /// Whether a sidecar runs that does not log the rows of a column change.
    pub has_older_sidecars: bool,
    /// Whether another process made the previous listing. Anything may have happened since.
    pub is_first: bool,
}

/// Lists the full backups, and moves the pin. If they cannot be listed, the pin stays, or is created at the start of the log.
pub async fn update(archive: &Archive, update: Update) -> Result<(), Failure> {
    let own_folder = folder_within(&archive.info.uri, &update.url)?;
    let previous = Listing::read(archive).await?;
    let cached = previous
        .as_ref()
        .filter(|previous| previous.url == update.url);
    let mut folders = match listing::folders(
        &update.backups,
        own_folder.as_deref(),
        cached.map_or(&[], |listing| &listing.folders),
    )
    .await
    {
        Err(failure) if pin(archive).is_none() => {
            return holds::move_pin(archive, PIN_PREFIX, archive.info.log_min())
                .await
                .and(Err(failure));
        }
        folders => folders?,
    };
    if let Some(cached) = cached {
        cached.date(&mut folders, &update);
    }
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
    let listing = Listing {
        url: update.url,
        listed_at: update.now.get(),
        has_rewrites_since: previous
            .filter(|_| !update.has_older_sidecars && !had_older_sidecars)
            .map_or(update.now.get(), |previous| previous.has_rewrites_since),
        retained_from: update.retention.map_or(0, |period| {
            time::start_of_period(checkpoint, time::local_now(), period).get()
        }),
        folders,
    };
    holds::move_pin(archive, PIN_PREFIX, listing.needed_from(archive)).await?;
    Ok(archive
        .storage()
        .put(PATH, json::encode(&listing).into())
        .await?)
}

/// The folder of the archive, without a trailing slash, if it is below the location of the backups.
fn folder_within(archive: &str, backups: &str) -> Result<Option<String>, Failure> {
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
async fn has_older_writer(archive: &Archive, since: Ts) -> Result<bool, Failure> {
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

fn pin(archive: &Archive) -> Option<&str> {
    archive
        .catalog()
        .holds
        .iter()
        .map(|hold| hold.name.as_str())
        .find(|name| name.starts_with(PIN_PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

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
