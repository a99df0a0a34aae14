//! Flags of the verbs that read the past from an archive: `view`, `get`, `scan`, `history`, `diff`.

use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use pitr_budget::MemoryBudget;
use pitr_operations::failure::Failure;
use pitr_operations::past::Options;
use pitr_operations::time::Point;
use pitr_operations::timeline::LogSource;
use pitr_operations::timeline::base;
use pitr_operations::timeline::{Begin, Policy, When};
use pitr_restore_worker::Env;
use pitr_volume::path::VolumePath;

use super::args::{KeyArgs, SnapshotKeyArgs, StorageArgs};
use crate::config::ByteSize;
use crate::storage;

/// Where the past is read from, and with what.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct PastArgs {
    #[command(flatten)]
    pub storage: StorageArgs,
    /// A snapshot to begin with. Default: the newest one in the archive that is not later than the moment.
    #[arg(long, value_name = "URL")]
    base: Option<String>,
    /// Show only what was written since the log began, although there may have been data before. Without a snapshot.
    #[arg(long, conflicts_with = "base")]
    log_only: bool,
    /// Show what is there although changes are missing from the archive.
    #[arg(long)]
    accept_gaps: bool,
    /// Show what is there although a JuiceFS volume was destroyed and formatted anew in that time: files of both appear.
    #[arg(long)]
    accept_destroyed: bool,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    snapshot_keys: SnapshotKeyArgs,
    /// Where the data lie that were read. Default: the system's temporary directory.
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    /// How much is kept there. What was read longest ago is fetched again when it is needed.
    #[arg(long, value_name = "SIZE", default_value = "10GiB")]
    cache_size: ByteSize,
    /// Bound of what is fetched and sorted in memory.
    #[arg(long, value_name = "SIZE", default_value = "512MiB")]
    memory: ByteSize,
}

impl PastArgs {
    /// The archive.
    pub fn url(&self) -> String {
        self.storage.storage.clone()
    }

    /// The log up to a moment; up to its end if `None`.
    pub async fn source(&self, at: Option<Point>) -> Result<LogSource, Failure> {
        let env = Env::system(MemoryBudget::new(self.memory.get()));
        let storage = self
            .keys
            .read()?
            .open(storage::open_existing(&self.storage.storage)?);
        let timeline = storage::timeline(storage, env, self.options().temp_dir).await?;
        let base = match &self.base {
            Some(url) => {
                let storage = storage::open_existing(url)?;
                Some(base::open_with(&storage, "", &self.snapshot_keys.read()?).await?)
            }
            None => None,
        };
        Ok(LogSource {
            policy: Policy {
                begin: Begin::of(base, self.log_only),
                accept_gaps: self.accept_gaps,
                accept_destroyed: self.accept_destroyed,
            },
            ..LogSource::at(timeline, When::given(at))
        })
    }

    /// How it is read.
    pub fn options(&self) -> Options {
        Options {
            temp_dir: self.temp_dir.clone().unwrap_or_else(std::env::temp_dir),
            cache_bytes: self.cache_size.get(),
            index_dir: storage::index_dir(&self.storage.storage),
        }
    }
}

/// Reads a path in a JuiceFS volume: its bytes, or the text that is printed for them.
pub(super) fn volume_path() -> impl TypedValueParser<Value = VolumePath> {
    OsStringValueParser::new().map(|text| VolumePath::parse(text.as_bytes()))
}
