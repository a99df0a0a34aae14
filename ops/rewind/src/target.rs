//! Checks the cluster that is written to, and plans for it.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_catalog::{Timeline, When, lineage};
use pitr_checks::while_gc_is_held;
use pitr_cluster::kv::Scan;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::catalog::UnloggedKind;
use pitr_format::{RawRange, Ts};
use pitr_notation::time::Point;
use pitr_notation::{ranges, time};
use pitr_queries::Options;
use pitr_queries::key_join::Pages;
use pitr_reader::{KeySelection, LogSource, Purpose};
use pitr_recovery_window::present::Present;
use pitr_tikv::cluster::{Cluster, scan};

use crate::applications::refuse_in_cluster;
use crate::differences::{Differences, Kind};
use crate::logged_changes::SplitTransactions;
use crate::plan::{Period, Plan};

/// If the log does not reach the present within this time, all keys are compared instead.
const LOG_TIMEOUT: Duration = Duration::from_secs(30);

/// What the user has asked for.
pub struct Request {
    /// The archive, and the point in time. Its policy accepts no risk.
    pub source: LogSource,
    /// The keys in the archive, in order.
    pub keys: Vec<RawRange>,
    /// See [`Period::rename`].
    pub rename: Option<(Bytes, Bytes)>,
    /// The end of the period; the present if `None`.
    pub until: Option<Point>,
    /// How the archive is read.
    pub options: Options,
}

/// A rewind that may be written.
pub struct Prepared {
    /// What is undone.
    pub period: Period,
    /// What has to be written for that.
    pub plan: Plan,
    /// Whether the keys get another prefix or cluster. Nothing is overwritten then.
    pub is_copy: bool,
    /// False if it only fills an empty range.
    pub needs_confirmation: bool,
    /// Whether the archive has the present exactly, so that it can revert the rewind.
    pub is_revertible: bool,
}

/// Plans a rewind, without writing to the cluster.
pub async fn prepare(cluster: &Cluster, request: Request) -> Result<Prepared, Failure> {
    let prepared = Box::pin(check_and_plan(cluster, request)).await;
    prepared.map_err(|failure| failure.effect("nothing was written"))
}

async fn check_and_plan(cluster: &Cluster, mut request: Request) -> Result<Prepared, Failure> {
    refuse_in_cluster(cluster, &request.keys).await?;
    let timeline = &request.source.timeline;
    let meta = timeline.info().backup_meta.as_ref();
    let is_source = meta.is_some_and(|meta| meta.cluster_id == cluster.pd.cluster_id());
    if !is_source || request.rename.is_some() {
        return Box::pin(prepare_copy(cluster, request, is_source)).await;
    }

    // The end of the archive is seconds old, so the default time would undo the latest work.
    if request.source.when.fixed().is_none() {
        let what = "a rewind of the source cluster needs a point in time";
        return Err(Failure::new(Code::BadArguments, what).action(advice![
            "add `--at TIME`, with a time before the accident; ",
            command!["diff", Archive, "--since TIME"],
            " lists the changes with their times"
        ]));
    }
    lineage::check_cluster(cluster, timeline.storage()).await?;
    let (now, logged) = catch_up(cluster, &mut request.source).await?;
    // An open transaction can hold the log back, so a recent time may be in the window a little later.
    let archived = request.source.timeline.info().log_max.unwrap_or_default();
    let is_recent = |at: Ts| archived < at && at <= now;
    if request.source.when.fixed().is_some_and(is_recent) {
        logged.clone()?;
    }
    let period = period_of(request, now).await?;

    let is_logged = logged.is_ok();
    let compare = async || compare(cluster, &period, now).await;
    let plan = Box::pin(period.plan(logged.map(|()| now), compare)).await?;
    let is_empty = scan::is_empty(cluster, &period.keys, now).await?;
    if is_empty && plan.differences.count() == 0 && !period.has_keys_at_start().await? {
        return Err(no_keys(&period));
    }
    let is_revertible = is_logged
        && (plan.comparison_reason.is_none() || {
            let present = period.source(&period.keys, now).open_by_keys().await;
            present.is_ok_and(|state| state.trust(Purpose::Keys).is_exact())
        });
    Ok(Prepared {
        is_copy: false,
        needs_confirmation: !is_empty || period.end < now,
        is_revertible,
        period,
        plan,
    })
}

/// Has the log reach the present, which it returns. The inner error says why the log has not.
async fn catch_up(
    cluster: &Cluster,
    source: &mut LogSource,
) -> Result<(Ts, Result<(), Failure>), Failure> {
    let mut is_first = true;
    loop {
        let present = Present::of_cluster(source.timeline.archive(), cluster).await?;
        let logged = present.wait(present.at, LOG_TIMEOUT).await.map(drop);
        source.timeline = Box::pin(source.timeline.clone().reopen()).await?;
        // The wait may have revealed a range delete. Only a later time is known to follow it, which the printed command needs.
        if !std::mem::take(&mut is_first) || !may_be_changed_after(&source.timeline, present.at) {
            return Ok((present.at, logged));
        }
    }
}

fn may_be_changed_after(timeline: &Timeline, time: Ts) -> bool {
    let mut unlogged = timeline.archive().catalog().unlogged.iter();
    unlogged.any(|change| change.kind != UnloggedKind::SchemaChange && change.to > time)
}

async fn period_of(request: Request, now: Ts) -> Result<Period, Failure> {
    let mut source = request.source;
    let until = When {
        point: request.until,
        now: source.when.now,
    };
    source.keys = KeySelection::of(request.keys.clone());
    let start = source.choose().await?.restored;
    let end = until.fixed().unwrap_or(now);
    if end > now || (until.point.is_some() && end <= start) {
        let what = format!(
            "`--until` is {}, but must be after `--at`, and not in the future",
            time::line(end)
        );
        let times = format!("{} and {}", time::line(start), time::line(now));
        return Err(
            Failure::new(Code::BadTime, what).action(format!("choose a time between {times}"))
        );
    }
    Ok(Period {
        timeline: source.timeline,
        begin: source.policy.begin,
        options: request.options,
        keys: request.keys,
        rename: request.rename,
        start,
        end,
    })
}

/// The cluster has the end of the period until GC, a range delete or an ingest changes it.
async fn compare(cluster: &Cluster, period: &Period, now: Ts) -> Result<Differences, Failure> {
    if period.end == now || !may_be_changed_after(&period.timeline, period.end) {
        match Box::pin(compare_with_cluster(cluster, period)).await {
            Err(failure) if failure.code == Code::HistoryGone => {}
            compared => return compared?,
        }
    }
    Box::pin(period.compare_in_archive()).await
}

/// The outer error is that of the hold on GC.
async fn compare_with_cluster(
    cluster: &Cluster,
    period: &Period,
) -> Result<Result<Differences, Failure>, Failure> {
    let comparing = period.compare(pages(cluster, period.target_keys(), period.end));
    while_gc_is_held(cluster, period.end, comparing).await
}

fn pages(cluster: &Cluster, keys: Vec<RawRange>, at: Ts) -> Pages<'static, Bytes> {
    let client = cluster.kv();
    let next_page = async |mut scan: Scan| {
        let page = scan.next_page().await?;
        Ok(page.map(|page| (page, scan)))
    };
    let scans = stream::iter(keys).map(move |(start, end)| client.scan(start, end, at));
    let pages = scans.flat_map(move |scan| stream::try_unfold(scan, next_page));
    pages.boxed()
}

/// Keys under another prefix, or in another cluster, have no history in the archive. So they are only added to a range that has no other keys.
async fn prepare_copy(
    cluster: &Cluster,
    mut request: Request,
    is_source: bool,
) -> Result<Prepared, Failure> {
    if request.until.is_some() {
        let what = "`--until` undoes changes of the cluster that has written the archive, but this is another one";
        return Err(Failure::new(Code::OtherClustersArchive, what).action(
            "specify the PD of that cluster with `-u`, or omit `--until` to fill an empty range",
        ));
    }
    let source = &mut request.source;
    if is_source && source.when.fixed() > source.timeline.info().log_max {
        catch_up(cluster, source).await?.1?;
    }
    let period = period_of(request, cluster.now().await?).await?;
    let keys = period.target_keys();
    refuse_in_cluster(cluster, &keys).await?;

    let is_empty = scan::is_empty(cluster, &keys, period.end).await?;
    let differences = Box::pin(compare_with_cluster(cluster, &period)).await??;
    for batch in differences.batches() {
        if let Some(other) = batch?.iter().find(|it| it.kind() != Kind::PutBack) {
            return Err(not_empty(&period, &other.key));
        }
    }
    if is_empty && differences.count() == 0 {
        return Err(no_keys(&period));
    }
    // Otherwise this would undo the deletions of clients. The keys of an interrupted run do not count, and the comparison has cleared its locks.
    for (start, end) in keys.into_iter().filter(|_| period.rename.is_none()) {
        if let Some(written) = cluster
            .kv()
            .written_since(start, end, Ts::ZERO, b"")
            .await?
        {
            return Err(not_empty(&period, &written.key));
        }
    }
    Ok(Prepared {
        needs_confirmation: period.rename.is_some() && !is_empty && differences.count() > 0,
        period,
        plan: Plan {
            differences,
            comparison_reason: None,
            split_transactions: SplitTransactions::default(),
        },
        is_copy: true,
        is_revertible: false,
    })
}

fn not_empty(period: &Period, key: &[u8]) -> Failure {
    let (what, action) = match period.rename {
        Some(_) => (
            "the prefix of `--as` already has other keys",
            "choose a prefix that is not in use",
        ),
        None => (
            "clients have written to the range, and the archive has the history of another cluster",
            "restore the keys beside the live ones with `--as PREFIX`, or specify the archive of this cluster",
        ),
    };
    Failure::new(Code::TargetNotEmpty, what)
        .at(format!("the key {}", key.escape_ascii()))
        .action(action)
}

fn no_keys(period: &Period) -> Failure {
    let what = format!(
        "the archive has no such keys at {}: {}",
        time::line(period.start),
        ranges::show_all_as_text(&period.keys)
    );
    Failure::new(Code::NothingToRestore, what).action(advice![
        "check the keys and the time; ",
        command!["scan", Archive, "--at TIME --limit 10"],
        " shows the first keys"
    ])
}
