//! The flags and messages of the commands that wait for [the present](pitr_recovery_window::present).

use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use pitr_archive::Archive;
use pitr_catalog::When;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_reader::LogSource;
use pitr_recovery_window::present::{self, Present};
use tokio::time::timeout;

use super::args::{PdArgs, duration};
use super::output;

/// A shorter wait is not announced.
const QUIET_WAIT: Duration = Duration::from_secs(3);

/// The limit of a wait.
#[derive(Debug, clap::Args)]
pub(super) struct WaitArgs {
    /// Wait at most this long for the latest changes to reach the archive.
    #[arg(long = "wait", value_name = "DURATION", default_value = "4min", value_parser = duration)]
    pub max_wait: Duration,
}

/// For a command that works without the source cluster, but waits less with it.
#[derive(Debug, clap::Args)]
#[command(mut_arg("pd", |flag| flag.help(
    "PD addresses of the source cluster, to request a flush. Default: wait for the next regular flush"
)))]
pub(super) struct PresentArgs {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    limit: WaitArgs,
    #[arg(skip)]
    awaited: OnceLock<Ts>,
    /// Why the wait has failed.
    #[arg(skip)]
    behind: OnceLock<Failure>,
}

impl PresentArgs {
    /// A configuration file may name a cluster that is gone, so the command continues without it.
    pub async fn now(&self, archive: &Archive) -> Present {
        if self.pd.is_given() {
            let asking = async { Present::of_cluster(archive, &self.pd.connect().await?).await };
            match Box::pin(asking).await {
                Ok(present) => return present,
                Err(failure) => {
                    output::say(&format!("note: no flush is requested: {}", failure.what));
                }
            }
        }
        Present::of_archive(archive)
    }

    /// See [`Present::wait`].
    pub async fn wait(&self, present: &Present, at: Ts) -> Result<(), Failure> {
        Box::pin(self.announce_and_wait(present, at)).await?;
        // The archive cannot reveal a clock that is slow by less than its lag.
        if present.depends_on_local_clock(at) {
            output::say(&format!(
                "note: the present is {}, by the clock of this machine. If that may be slow, add `-u PD:2379`",
                time::show(at).to_second()
            ));
        }
        Ok(())
    }

    async fn announce_and_wait(&self, present: &Present, at: Ts) -> Result<(), Failure> {
        let mut waiting = pin!(present.wait(at, self.limit.max_wait));
        if let Ok(reached) = timeout(QUIET_WAIT, &mut waiting).await {
            return reached.map(drop);
        }
        let hint = if self.pd.is_given() {
            ""
        } else {
            "; with `-u PD:2379`, a flush is requested at once"
        };
        output::say(&format!(
            "waiting up to {} s (`--wait`) for the archive to reach {}{hint}",
            self.limit.max_wait.as_secs(),
            time::show(at).to_second()
        ));
        waiting.await.map(drop)
    }

    /// Waits for the changes that a search up to `until` needs, or warns. Returns whether the archive has to be opened again.
    pub async fn wait_or_warn(&self, archive: &Archive, until: &When) -> Result<bool, Failure> {
        if !present::is_needed(archive, until) {
            return Ok(false);
        }
        let present = self.now(archive).await;
        let at = present.at.min(until.fixed().unwrap_or(Ts::MAX));
        match self.wait(&present, at).await {
            Err(failure) if failure.code == Code::ArchiveBehind => {
                output::warn_of([format!("{}. The last changes may be missing", failure.what)]);
                self.behind.get_or_init(|| failure);
            }
            waited => {
                waited?;
                self.awaited.get_or_init(|| at);
            }
        }
        Ok(present.ended().is_none())
    }

    /// Returns the time that a successful wait was for. The archive may end minutes later.
    pub fn awaited(&self) -> Option<Ts> {
        self.awaited.get().copied()
    }

    /// Returns whether data that was read up to `end` has all changes that the command has waited for.
    pub fn is_reached(&self, end: Ts) -> bool {
        self.require_reached(end, false).is_ok()
    }

    /// Returns the outcome of a command that has delivered data up to `end`: without the last changes, that is unproven.
    pub fn require_reached(&self, end: Ts, accepts_doubts: bool) -> Result<(), Failure> {
        let what = match (self.behind.get(), self.awaited()) {
            _ if accepts_doubts => return Ok(()),
            (Some(behind), _) => behind.what.clone(),
            (None, Some(awaited)) if end < awaited => {
                format!("the archive is proven only up to {}", time::line(end))
            }
            (None, _) => return Ok(()),
        };
        Err(
            Failure::new(Code::Unproven, format!("the last changes may be missing: {what}"))
                .effect("the result describes the end of the archive, not the present")
                .action("if the log is running, run the command again. Otherwise specify `latest` as the time, or add `--accept-doubts`"),
        )
    }

    /// [`PresentArgs::wait_or_warn`] for a source. Its relative times still count back from the call.
    pub async fn catch_up(&self, mut source: LogSource) -> Result<LogSource, Failure> {
        if Box::pin(self.wait_or_warn(source.timeline.archive(), &source.when)).await? {
            source.timeline = Box::pin(source.timeline.reopen()).await?;
        }
        Ok(source)
    }
}
