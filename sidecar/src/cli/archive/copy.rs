//! `archive copy`: a second copy of an archive, once or continuously.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use indicatif::ProgressBar;
use pitr_buckets::StorageUrl;
use pitr_copy::{Copier, CopyReport, Options, Progress, Schedule};
use pitr_daemon::admin::copy_metrics::CopyMetrics;
use pitr_daemon::config::RETENTION_RULE;
use pitr_daemon::storage;
use pitr_failure::{Exit, Failure};
use pitr_retention::period::MIN_PERIOD;
use pitr_tasks::status::copies::CopyRecord;
use prometheus::Registry;

use crate::cli::args::{OutputArgs, StorageArgs, duration_from, interval};
use crate::cli::interrupt::Interrupt;
use crate::cli::verify_restore::RoomArgs;
use crate::cli::{Outcome, metrics_page, output, progress};

/// A shorter copy is not worth the listings that its remaining time needs.
const ESTIMATE_AFTER: Duration = Duration::from_secs(20);

const EXAMPLES: &str = "\
Examples:
  tikv-pitr archive copy -s s3://BUCKET/prod --to local:///backup/prod
  tikv-pitr archive copy -s s3://BUCKET/prod --to s3://OTHER/prod --follow --retention 30d

The source is only read, and no encryption key is needed. Restore the copy like any archive. After
an interruption, run the same command again. Variables such as `TIKV_PITR_COPY_AWS_ACCESS_KEY_ID`
specify separate credentials for the copy.";

/// Arguments of `archive copy`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// The copy: an empty storage, or an earlier copy of this archive.
    #[arg(long, value_name = "URL")]
    to: StorageUrl,
    /// Keep copying until interrupted.
    #[arg(long)]
    pub(super) follow: bool,
    /// How far back the copy must be restorable, for example `30d`. Older data is deleted from it. Default: nothing is deleted.
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    retention: Option<Duration>,
    /// With `--follow`: the pause between two passes.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = interval, requires = "follow", hide_short_help = true)]
    interval: Duration,
    /// With `--follow`: serve `/metrics` and `/healthz` at this address.
    #[arg(
        long,
        value_name = "IP:PORT",
        requires = "follow",
        hide_short_help = true
    )]
    status_addr: Option<SocketAddr>,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The limits of a copy or a repair.
#[derive(Debug, clap::Args)]
pub(super) struct LimitArgs {
    /// Limit on the average data transferred per second: a number of MiB, or a size such as `500KiB`. Default: no limit.
    #[arg(long, value_name = "RATE", value_parser = crate::cli::args::rate)]
    ratelimit: Option<u64>,
    /// Number of objects that are transferred at the same time.
    #[arg(long, value_name = "N", default_value_t = Options::CONCURRENCY as u16, value_parser = clap::value_parser!(u16).range(1..=256), hide_short_help = true)]
    concurrency: u16,
    #[command(flatten)]
    room: RoomArgs,
}

impl LimitArgs {
    pub fn options(&self) -> Options {
        Options {
            env: self.room.env(),
            temp_dir: self.room.temp_dir(),
            concurrency: self.concurrency.into(),
            bytes_per_second: self.ratelimit.unwrap_or_default(),
        }
    }
}

fn retention(text: &str) -> Result<Duration, String> {
    duration_from(
        text,
        pitr_notation::time::DurationScale::Long,
        MIN_PERIOD,
        RETENTION_RULE,
    )
}

impl Args {
    /// Whether the log of the process is JSON.
    pub fn logs_json(&self) -> bool {
        self.follow && self.output.json
    }

    /// The copier, and the URL of its copy without credentials.
    fn open(&self) -> Result<(Copier, String), Failure> {
        let source = self.storage.storage.open_existing()?;
        let copy = storage::copy_environment().open(self.to.location()?)?;
        let uri = copy.uri();
        Ok((
            Copier::new(source, copy, self.limits.options()).with_cache(storage::cache_file(&uri)),
            uri,
        ))
    }
}

/// Copies once.
pub(super) async fn run(args: Args) -> Outcome {
    let (copier, _) = args.open()?;
    let bar = progress::byte_counter();
    let estimating = async {
        tokio::time::sleep(ESTIMATE_AFTER).await;
        // The copy itself reports a failing storage.
        if let Ok(total) = copier.estimate_total().await {
            progress::set_total_bytes(&bar, total);
        }
        std::future::pending::<Infallible>().await
    };
    let mut report = tokio::select! {
        report = draw_on(bar.clone(), copier.run(), copier.progress()) => report?,
        never = estimating => match never {},
    };
    if let Some(period) = args.retention {
        copier.apply_retention(period).await?;
        report.restorable = copier.restorable().await?;
    }
    args.output.show(&report, || text(&report))?;
    report.judge()?;
    Box::pin(copier.read_back()).await.map(|()| Exit::Ok)
}

/// Copies until a signal arrives.
pub(super) async fn follow(args: Args) -> Outcome {
    let mut interrupt = Interrupt::listen()?;
    let (copier, uri) = args.open()?;
    let registry = Registry::new();
    let series = CopyMetrics::new(&registry)
        .map_err(Failure::internal)?
        .show(CopyRecord::new(uri));
    let report = |pass: Result<CopyReport, Failure>| {
        series.update(&pass);
        match pass {
            Ok(report) if args.output.json => drop(output::json_line(&report)),
            Ok(report) if report.objects > 0 => output::data(&line(&report)),
            _ => {}
        }
        std::future::ready(())
    };
    let copying = async {
        // A mistake in the arguments ends the command; an outage does not.
        if let Err(failure) = copier.begin().await
            && failure.exit() != Exit::TryAgain
        {
            return failure;
        }
        let schedule = Schedule {
            interval: args.interval,
            retention: args.retention,
            by_serve: false,
        };
        let bar = progress::endless_byte_counter();
        match draw_on(bar, copier.follow(schedule, report), copier.progress()).await {}
    };
    tokio::select! {
        biased;
        Err(failure) = metrics_page::serve(args.status_addr, move || std::future::ready(Ok(registry.clone()))) => Err(failure),
        failure = copying => Err(failure),
        () = interrupt.received() => Ok(Exit::Ok),
    }
}

/// Shows the bytes that were read while `work` runs.
pub(super) async fn draw_on<T>(
    bar: ProgressBar,
    work: impl Future<Output = T>,
    totals: &Progress,
) -> T {
    let draw = |bar: &ProgressBar| {
        bar.set_position(totals.bytes_read.load(Relaxed));
        bar.set_message(format!(
            "read, {} objects written",
            totals.objects.load(Relaxed)
        ));
    };
    progress::drawn(work, bar, draw).await
}

fn line(report: &CopyReport) -> String {
    let state = report
        .restorable
        .last()
        .map_or("nothing can be restored yet".to_owned(), |newest| {
            format!("restorable up to {}", newest.to)
        });
    format!(
        "copied {} in {} objects; {state}",
        output::bytes(report.bytes),
        report.objects
    )
}

fn text(report: &CopyReport) -> String {
    let mut lines = vec![
        format!("archive:    {}", report.archive),
        format!("copy:       {}", report.copy),
        format!(
            "copied:     {} in {} objects, {:.1} s",
            output::bytes(report.bytes),
            report.objects,
            report.seconds
        ),
    ];
    lines.extend(
        report
            .restorable
            .iter()
            .map(|times| format!("restorable: {} to {}", times.from, times.to)),
    );
    if report.restorable.is_empty() {
        lines.push("restorable: nothing yet".to_owned());
    }
    lines.extend(
        report
            .missed
            .iter()
            .map(|times| format!("missing:    {} to {}", times.from, times.to)),
    );
    lines.extend(
        report
            .damaged
            .iter()
            .map(|damage| format!("not copied: {}: {}", damage.object, damage.what)),
    );
    lines.extend(
        report
            .lost
            .iter()
            .map(|damage| format!("lost:       {}: {}", damage.object, damage.what)),
    );
    lines.join("\n")
}
