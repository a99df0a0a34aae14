//! Finds the volume of a recovery, and opens its log once for all paths.

use pitr_catalog::When;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time::Point;
use pitr_queries::{Access, PastData};
use pitr_reader::{KeySelection, LogSource};
use pitr_restore_worker::restore::Versions;
use pitr_tikv::juicefs::range_of;

use super::absent::{self, OtherTimes};
use super::selection::Mounts;
use super::work_dir::Identity;
use super::{Event, Request, time};
use crate::diff::Differences;
use crate::model::tree::Tree;
use crate::model::{mounts, volumes};
use crate::search::Archived;

/// The log of a volume, from the earliest point in time of a path on.
pub(super) struct Opened {
    pub volume: String,
    /// The point in time of the paths that have none of their own.
    pub at: Ts,
    /// The last commit of the burst, if `at` was chosen by one.
    pub burst_end: Option<Ts>,
    /// See [`Choice::gap_end`](crate::bursts::Choice::gap_end).
    pub gap_end: Option<Ts>,
    pub other_times: OtherTimes,
    pub log: Differences,
}

/// `begun`: the recovery that was interrupted in the destination.
pub(super) async fn open(
    request: &Request,
    begun: Option<&Identity>,
    events: &dyn Fn(Event<'_>),
) -> Result<Opened, Failure> {
    let when = When {
        point: request.at.clone(),
        ..request.source.when
    };
    let volume = match request.volume.as_ref().or(begun.map(|begun| &begun.volume)) {
        Some(volume) => volume.clone(),
        None => {
            let source = LogSource {
                when: when.clone(),
                ..request.source.clone()
            };
            volumes::only(source, &request.options).await?
        }
    };
    let source = LogSource {
        keys: KeySelection::of(vec![range_of(&volume)]),
        ..request.source.clone()
    };
    let selection = &request.selection;
    let own_times = || selection.own_times().filter(|_| request.at.is_none());
    let mut burst_end = None;
    let mut gap_end = None;
    let at = if request.at.is_some() {
        let asked = LogSource::new(&source.timeline, &when, &source.keys, &source.policy);
        asked.choose().await?.restored
    } else if let Some(begun) = begun {
        gap_end = begun.gap_end.map(Ts::new);
        Ts::new(begun.at)
    } else if let Some(first) = own_times().min().filter(|_| !selection.needs_time()) {
        first
    } else {
        let mounts = mounts_of(request, &source, &volume).await?;
        let paths = selection.paths_without_time(&mounts);
        let choice = time::search(request, &source, &volume, &paths, events).await?;
        burst_end = Some(choice.burst.last);
        gap_end = choice.gap_end;
        choice.burst.before()
    };
    if let Some(begun) = begun {
        begun.refuse_other(&Identity::of(request, &volume, at), &request.destination)?;
        events(Event::Resuming(at));
    }
    let (first, last) = (own_times().fold(at, Ts::min), own_times().fold(at, Ts::max));
    let open =
        async |source| Differences::open(source, &Point::Tso(first), request.options.clone()).await;
    let mut opened = open(source.clone()).await;
    // A new snapshot is ahead of the log.
    if opened.is_err()
        && let Ok(archived) = Archived::read(&source).await
        && archived.unflushed().is_some()
        && archived.end >= last
    {
        opened = open(LogSource {
            when: When::at(archived.end),
            ..source.clone()
        })
        .await;
    }
    let log = match opened {
        Ok(log) => log,
        // The later log only supplies newer settings.
        Err(later) => {
            let log = open(LogSource {
                when: When::at(last),
                ..source.clone()
            })
            .await?;
            // The code of a long-term state, after which an intact archive has no log.
            let cause = if later.code == Code::BadTime {
                "no log follows that time"
            } else {
                "the archive cannot be read to its end"
            };
            events(Event::Warning(&format!(
                "{cause}, so the settings of that time are used: {}",
                later.what
            )));
            log
        }
    };
    let (other_times, log) = if request.at.is_none() && selection.single().is_none() {
        Box::pin(absent::search(request, &source, &volume, at, log, events)).await?
    } else {
        (OtherTimes::new(), log)
    };
    Ok(Opened {
        volume,
        at,
        burst_end,
        gap_end,
        other_times,
        log,
    })
}

/// Only the settings of the volume identify its mounts. They are looked up only if a path lies in any mount of JuiceFS.
async fn mounts_of(request: &Request, source: &LogSource, volume: &str) -> Result<Mounts, Failure> {
    if !request.selection.has_path_in(mounts::points()) {
        return Ok(Mounts::default());
    }
    let options = request.options.clone().with_access(Access::Lookups);
    let data = PastData::open(source.clone(), Versions::Newest, options).await?;
    let latest = data.plan().restored;
    let tree = Tree::new(&data, volume, latest);
    let setting = data.while_read(tree.setting_for(latest)).await?;
    Ok(Mounts::of(&setting).await)
}
