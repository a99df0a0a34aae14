//! Flags of the verbs that read the past from an archive: `view`, `get`, `scan`, `history`, `diff`.

use std::path::PathBuf;

use pitr_buckets::StorageUrl;
use pitr_budget::MemoryBudget;
use pitr_catalog::{When, rounded};
use pitr_daemon::config::ByteSize;
use pitr_daemon::storage;
use pitr_failure::Failure;
use pitr_notation::time::{self, Point};
use pitr_queries::{Access, Options};
use pitr_reader::br::BrArchive;
use pitr_reader::{Begin, LogSource, Policy};
use pitr_restore_worker::Env;

use super::args::{StorageArgs, or_name_at, point_at, start_point};
use super::key_args::{KeyArgs, SnapshotKeyArgs};

/// Where the past is read from, and with what.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct PastArgs {
    #[command(flatten)]
    pub storage: StorageArgs,
    /// Start from the snapshot at this URL. Default: the newest snapshot in the archive at or before the point in time.
    /// The `tables` commands also accept a backup of `br backup full`, or a folder with several.
    #[arg(long = "snapshot", value_name = "URL", hide_short_help = true)]
    base: Option<StorageUrl>,
    /// Use no snapshot, and show only data written after the log started, even if older data existed.
    #[arg(long, conflicts_with = "base", hide_short_help = true)]
    log_only: bool,
    /// Continue even if changes are missing from the archive, or `--snapshot` may be that of a clone.
    #[arg(long, hide_short_help = true)]
    accept_gaps: bool,
    /// Continue even if a JuiceFS volume was destroyed and formatted again in that period. Files of both volumes appear.
    #[arg(long, hide_short_help = true)]
    accept_destroyed: bool,
    /// Exit with 0 although the data is unproven, as in a log that only BR has run. Commands that serve or change live data need this for
    /// any time that is not exact.
    #[arg(long, hide_short_help = true)]
    accept_doubts: bool,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    snapshot_keys: SnapshotKeyArgs,
    /// Directory for the cache of fetched data. Default: the temporary directory of the system.
    #[arg(long, value_name = "DIR", hide_short_help = true)]
    temp_dir: Option<PathBuf>,
    /// Size limit of the cache. The least recently used data is evicted, and fetched again when needed.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = "10GiB",
        hide_short_help = true
    )]
    cache_size: ByteSize,
    /// Memory limit for fetching and sorting.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = "512MiB",
        hide_short_help = true
    )]
    memory: ByteSize,
}

/// Fails if the user has typed a TSO that another program seems to have rounded. `archive` has its keys attached.
pub(super) async fn refuse_rounded(
    archive: &StorageUrl,
    text: Option<&str>,
) -> Result<(), Failure> {
    // Opening an archive can be slow.
    if text.and_then(time::possibly_rounded).is_none() {
        return Ok(());
    }
    Box::pin(rounded::refuse(&archive.open_existing()?, text)).await
}

impl PastArgs {
    /// The archive.
    pub fn url(&self) -> StorageUrl {
        self.storage.storage.clone()
    }

    /// Reads a point in time, or a name in the archive.
    pub async fn point(&self, text: Option<&str>) -> Result<Option<Point>, Failure> {
        let point = point_at(&self.storage.storage, text).await?;
        self.refuse_rounded(text).await?;
        Ok(point)
    }

    /// The same for the start of an interval.
    pub async fn start_point(&self, text: &str) -> Result<Point, Failure> {
        let point = or_name_at(start_point(text), text, &self.storage.storage).await?;
        self.refuse_rounded(Some(text)).await?;
        Ok(point)
    }

    async fn refuse_rounded(&self, text: Option<&str>) -> Result<(), Failure> {
        let archive = self.keys.attach_to(&self.storage.storage)?;
        refuse_rounded(&archive, text).await
    }

    /// Whether `--accept-doubts` was given.
    pub fn accepts_doubts(&self) -> bool {
        self.accept_doubts
    }

    /// The log up to a moment; up to its end if `None`.
    pub async fn source(&self, at: Option<Point>) -> Result<LogSource, Failure> {
        let env = Env::system(MemoryBudget::new(self.memory.get()));
        let archive = self.keys.attach_to(&self.storage.storage)?;
        let timeline = storage::timeline(&archive, env, self.options().temp_dir).await?;
        let (base, snapshot_doubt) = match &self.base {
            Some(url) => {
                let url = self.snapshot_keys.attach_to(url)?;
                let (base, doubt) = storage::open_base(&url, &timeline, self.accept_gaps).await?;
                (Some(base), doubt)
            }
            None => (None, None),
        };
        Ok(LogSource {
            policy: Policy {
                begin: Begin::of(base, self.log_only),
                accept_gaps: self.accept_gaps,
                accept_destroyed: self.accept_destroyed,
                accept_doubts: self.accept_doubts,
                ignores_volumes: false,
                snapshot_doubt,
            },
            ..LogSource::at(timeline, When::given(at))
        })
    }

    /// The archive with the backups of tables that BR wrote; `None` if there are none, and [`PastArgs::source`] applies.
    pub async fn br_archive(&self) -> Result<Option<BrArchive>, Failure> {
        if self.log_only {
            return Ok(None);
        }
        let env = Env::system(MemoryBudget::new(self.memory.get()));
        let archive = self.keys.attach_to(&self.storage.storage)?;
        let key = self.snapshot_keys.read()?;
        if self.base.is_none() {
            let storage = archive.open_existing()?;
            let alone = BrArchive::of_backup(&storage, key.as_ref(), env.clone()).await?;
            if alone.is_some() {
                return Ok(alone);
            }
        }

        let timeline = storage::timeline(&archive, env, self.options().temp_dir).await?;
        let location = self
            .base
            .as_ref()
            .map(StorageUrl::open_existing)
            .transpose()?;
        let mut opened = BrArchive::of_log(timeline, location.as_ref(), key.as_ref()).await?;
        if let Some(opened) = &mut opened {
            opened.accept_gaps = self.accept_gaps;
            opened.accept_doubts = self.accept_doubts;
        }
        Ok(opened)
    }

    /// How it is read.
    pub fn options(&self) -> Options {
        Options {
            temp_dir: self.temp_dir.clone().unwrap_or_else(std::env::temp_dir),
            cache_bytes: self.cache_size.get(),
            access: Access::Scan,
            index_dir: storage::index_dir(self.storage.storage.with_credentials()),
        }
    }
}
