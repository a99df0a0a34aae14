//! `standby promote`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pitr_buckets::StorageUrl;
use pitr_buckets::storage::quoted;
use pitr_catalog::rounded;
use pitr_catalog::states::names::is_name;
use pitr_cluster::net::pd_address;
use pitr_daemon::config::SecurityConfig;
use pitr_failure::{Exit, Failure};
use pitr_notation::time;
use pitr_standby::cluster::SourceCluster;
use pitr_standby::state::State;
use pitr_standby::{PromoteOptions, Promoted};
use pitr_tikv::cluster::Cluster;

use super::WriterArgs;
use crate::cli::args::{OutputArgs, optional_point, point_at};
use crate::cli::restore_checks::finish_promotion;
use crate::cli::{Outcome, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr standby promote -u STANDBY_PD:2379 --dry-run
  tikv-pitr standby promote -u STANDBY_PD:2379
  tikv-pitr standby promote -u STANDBY_PD:2379 --at '2026-11-22 09:10:28+08:00'
  tikv-pitr standby promote -u STANDBY_PD:2379 --source-pd PD:2379

A promotion cannot be undone, and does not stop the clients of the old cluster. After an
interruption, run the same command again.";

/// Arguments of `standby promote`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    writer: WriterArgs,
    /// The archive, or a copy of it. Default: the URL that the follower uses, with credentials from the environment.
    #[arg(short = 's', long = "storage", value_name = "URL")]
    storage: Option<StorageUrl>,
    /// The point in time, as for `restore point`. One before the position takes a scan of all keys. Default: `latest`, except for a delayed
    /// standby.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// For a planned switch: the PD addresses of the source, whose clients have been stopped. The standby is promoted only once their last
    /// write has arrived.
    #[arg(long, value_name = "URL", value_delimiter = ',', conflicts_with = "at")]
    source_pd: Vec<String>,
    /// CA certificate of the source. Default: that of `--ca`.
    #[arg(long, value_name = "FILE", requires_all = ["source_pd", "source_cert", "source_key"], hide_short_help = true)]
    source_ca: Option<PathBuf>,
    /// Client certificate for the source.
    #[arg(
        long,
        value_name = "FILE",
        requires = "source_ca",
        hide_short_help = true
    )]
    source_cert: Option<PathBuf>,
    /// Private key of that certificate.
    #[arg(
        long,
        value_name = "FILE",
        requires = "source_ca",
        hide_short_help = true
    )]
    source_key: Option<PathBuf>,
    /// How long a planned switch waits for the last write.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = crate::cli::args::duration, hide_short_help = true)]
    timeout: Duration,
    /// Promote the standby at its position, because the archive is lost too.
    #[arg(long, conflicts_with_all = ["at", "source_pd", "storage"])]
    without_archive: bool,
    /// Run all checks and read what the promotion would apply, but change nothing. The exit code is that of the promotion.
    #[arg(long)]
    dry_run: bool,
    /// Promote although a range delete or another change may have bypassed the log, and exit with 23. If the log only lacks a
    /// proof, the promotion does not need this flag, which then changes its exit code from 23 to 0.
    #[arg(long, conflicts_with = "source_pd", hide_short_help = true)]
    accept_doubts: bool,
    /// Leave JuiceFS volumes as they were. They can then delete contents, and overwrite objects that the source wrote after the point in time.
    #[arg(long, hide_short_help = true)]
    keep_counters: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: Args) -> Outcome {
    // The archive that resolves a name may be known only to the standby.
    let parsed = match optional_point(args.at.as_deref()) {
        Err(_) if !args.without_archive && args.at.as_deref().is_some_and(is_name) => None,
        parsed => Some(parsed?),
    };
    let standby = args.writer.connect().await?;
    let url = args
        .storage
        .clone()
        .unwrap_or(State::require(&*standby.cluster).await?.archive.into());
    let at = match parsed {
        Some(at) => at,
        None => point_at(&url, args.at.as_deref()).await?,
    };
    let source = (!args.without_archive)
        .then(|| args.writer.open(&url))
        .transpose()
        .map_err(pitr_standby::archive_unreadable)?;
    if let Some(source) = &source {
        Box::pin(rounded::refuse(&source.storage, args.at.as_deref())).await?;
    }
    let options = PromoteOptions {
        source,
        at,
        origin: args.origin().await?,
        timeout: args.timeout,
        keep_counters: args.keep_counters,
        accept_doubts: args.accept_doubts,
        dry_run: args.dry_run,
    };
    let mut promoted = pitr_standby::promote(&standby, &options).await?;
    let finished = if args.dry_run {
        Ok(())
    } else {
        let archive = options.source.as_ref();
        finish_promotion(&mut promoted, &args.writer.pd, archive, args.accept_doubts).await
    };
    args.output.show(&promoted, || args.text(&promoted))?;
    output::warn_of(
        promoted
            .warnings
            .iter()
            .map(|stored| pitr_failure::Advice::parse(stored)),
    );
    if args.dry_run {
        return promoted.judge().map(|()| Exit::Ok);
    }
    output::say(
        "\nthis command cannot stop clients of the old cluster: make sure that none is left before you use this one",
    );
    if !promoted.volumes.is_empty() {
        output::say(pitr_tikv::juicefs::EMPTY_CACHES);
    }
    for volume in promoted.volumes.iter().filter(|_| !args.keep_counters) {
        let volume = quoted(volume);
        output::say(&output::advice(pitr_failure::advice![
            "once the old volume is permanently unmounted, let this one delete contents: ",
            pitr_failure::command!["volumes own", Cluster, "--volume {volume}"]
        ]));
    }
    crate::cli::protection_advice::print("promoted", &args.writer.pd).await;
    promoted.judge().and(finished).map(|()| Exit::Ok)
}

impl Args {
    async fn origin(&self) -> Result<Option<Arc<dyn SourceCluster>>, Failure> {
        if self.source_pd.is_empty() {
            return Ok(None);
        }
        let files = SecurityConfig {
            ca_path: self.source_ca.clone(),
            cert_path: self.source_cert.clone(),
            key_path: self.source_key.clone(),
            ..SecurityConfig::default()
        };
        let security = match self.source_ca {
            Some(_) => files.load()?,
            None => self.writer.pd.security()?,
        };
        let endpoints: Vec<_> = self
            .source_pd
            .iter()
            .map(|address| pd_address(address))
            .collect();
        let origin = Cluster::connect(&endpoints, &security)
            .await
            .map_err(|failure| {
                failure
                    .effect("the standby was not promoted")
                    .action("check `--source-pd`. If the source is lost, omit it")
            })?;
        Ok(Some(Arc::new(origin)))
    }

    fn text(&self, promoted: &Promoted) -> String {
        let lost = match &promoted.source_checked_until {
            Some(_) if self.dry_run => "not known before the switch; the source is idle".to_owned(),
            Some(until) if promoted.nothing_lost => format!(
                "nothing, up to {}: the stores of the source had no later write then",
                until.local
            ),
            Some(_) => "unknown: see the warnings".to_owned(),
            None => "whatever the source committed after that time".to_owned(),
        };
        let (at, lost) = (
            time::line(promoted.promoted_at.ts()),
            format!("lost:        {lost}"),
        );
        let mut lines = if self.dry_run {
            let work = if promoted.scanned_all_keys {
                "a scan of all keys"
            } else {
                "only the rest of the log"
            };
            vec![
                "dry run:     nothing was changed".to_owned(),
                format!("would reach: {at}"),
                lost,
                format!("needs:       {work}"),
            ]
        } else {
            let checked = format!(
                "checked:     {} keys written and read back, in {:.1} s",
                promoted.keys_written, promoted.seconds
            );
            vec![format!("promoted at: {at}"), lost, checked]
        };
        let urls = self.writer.pd.metadata_urls();
        lines.extend(
            promoted
                .volumes
                .iter()
                .map(|volume| format!("volume:      {}", urls.of(volume))),
        );
        lines.extend(
            promoted
                .doubts
                .iter()
                .map(|doubt| format!("in doubt:    {doubt}")),
        );
        lines.join("\n")
    }
}
