//! Finds the volume and the point in time of a recovery.

use pitr_format::{EncodedRange, Ts};
use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::juicefs::range_of;
use pitr_operations::past::PastData;
use pitr_operations::time::{self, Point};
use pitr_operations::timeline::recovery_window::ArchiveFacts;
use pitr_operations::timeline::{KeySelection, LogSource, When};
use pitr_restore_worker::restore::Versions;

use super::work_dir::Identity;
use super::{Event, Request};
use crate::diff::Differences;
use crate::model::volumes;

/// The end of the archive that is searched first, so that an old clean-up is not taken for the accident.
const RECENT_MS: u64 = 24 * 3600 * 1000;

/// Returns the volume, and its log from the point in time on. `begun`: the recovery that was interrupted in the destination.
pub(super) async fn find(
    request: &Request,
    begun: Option<&Identity>,
    events: &dyn Fn(Event<'_>),
) -> Result<(String, Differences), Failure> {
    let volume = match request.volume.as_ref().or(begun.map(|begun| &begun.volume)) {
        Some(volume) => volume.clone(),
        None => only_volume(request).await?,
    };
    let source = LogSource {
        keys: KeySelection::of(vec![range_of(&volume)]),
        ..request.sources[0].clone()
    };
    let at = match (&request.at, begun) {
        (Some(point), _) => {
            let when = When {
                point: Some(point.clone()),
                ..source.when
            };
            source
                .timeline
                .choice_for(&when, &source.keys, &source.policy)
                .await?
                .restored
        }
        (None, Some(begun)) => Ts::new(begun.at),
        (None, None) => search(request, &source, &volume, events).await?,
    };
    if let Some(begun) = begun {
        begun.refuse_other(&Identity::of(request, &volume, at), &request.destination)?;
        events(Event::Resuming(at));
    }
    let open =
        async |source| Differences::open(source, &Point::Tso(at), request.options.clone()).await;
    let log = match open(source.clone()).await {
        Ok(log) => log,
        // The later log only supplies newer settings.
        Err(later) => {
            let log = open(LogSource {
                when: When::at(at),
                ..source
            })
            .await?;
            events(Event::Warning(&format!(
                "the archive cannot be read to its end, so the settings of that time are used: {}",
                later.what
            )));
            log
        }
    };
    Ok((volume, log))
}

async fn only_volume(request: &Request) -> Result<String, Failure> {
    let mut source = request.sources[0].clone();
    source.when.point.clone_from(&request.at);
    let data = PastData::open(source, Versions::Newest, request.options.clone())
        .await
        .map_err(volumes::advise_on_gap)?;
    let finding = volumes::find(&data, vec![EncodedRange::ALL], data.plan().restored);
    let mut found = data.while_read(finding).await?;
    let failure = match found.len() {
        1 => return Ok(found.remove(0)),
        0 => Failure::new(
            Code::VolumeNotInArchive,
            "the archive has no JuiceFS volume",
        )
        .action("specify the archive that contains the volume"),
        _ => Failure::new(
            Code::BadArguments,
            format!("the archive has several volumes: {found:?}"),
        )
        .action("select one with `--volume`"),
    };
    Err(failure.at(&data.plan().slices.uri))
}

/// Searches the last day of the archive, and then as far back as the volume has no gap.
async fn search(
    request: &Request,
    source: &LogSource,
    volume: &str,
    events: &dyn Fn(Event<'_>),
) -> Result<Ts, Failure> {
    let end = source
        .timeline
        .choice_for(&When::default(), &source.keys, &source.policy)
        .await?
        .restored;
    let stretches = ArchiveFacts::read(&source.timeline)
        .await?
        .window()
        .stretches();
    let starts: Vec<_> = stretches
        .into_iter()
        .map(|(start, _)| start)
        .filter(|start| *start < end)
        .collect();
    let first = starts.first().copied().unwrap_or(end);
    let mut from = first.max(end.earlier(RECENT_MS));
    let warn = |text: String| events(Event::Warning(&text));
    loop {
        let log = open_since(request, source, from, &starts, end).await?;
        let searched = log.moments()[0];
        let can_widen = searched == from && from > first;
        let result = log.find_deleted(&request.path, Some(volume)).await;
        match &result {
            Err(failure) if failure.code == Code::KeyNotInLog && can_widen => from = first,
            Ok((found, _)) if found.may_begin_before && can_widen => {
                from = first.max(from.earlier(RECENT_MS))
            }
            _ => {
                if searched > from {
                    warn(format!(
                        "only the time since {} was searched, because changes are missing before it",
                        time::line(searched)
                    ));
                }
                let (found, others) = result.map_err(|failure| {
                    let action = format!(
                        "specify the point in time with `--at`, or: {}",
                        failure.action
                    );
                    failure.action(action)
                })?;
                events(Event::Found(&found, &others));
                if found.may_begin_before {
                    warn(format!(
                        "the deletion may have started before {}, the start of the search: files may be missing",
                        time::line(searched)
                    ));
                }
                if others
                    .iter()
                    .any(|other| found.first < other.first && other.first <= found.last)
                {
                    warn("the folder was also written during this deletion: recover a later candidate with `--at` to get those files".to_owned());
                }
                return Ok(found.whole_until());
            }
        }
    }
}

/// Opens the log from `from` to `end`. If that has a gap, it begins at the first of the later `starts` from which it has none. These are
/// the starts of the restorable times of all keys, so most gaps between them do not concern the volume.
async fn open_since(
    request: &Request,
    source: &LogSource,
    from: Ts,
    starts: &[Ts],
    end: Ts,
) -> Result<Differences, Failure> {
    let open = async |from| {
        let source = LogSource {
            when: When::at(end),
            ..source.clone()
        };
        Differences::open(source, &Point::Tso(from), request.options.clone()).await
    };
    let mut opened = open(from).await;
    for start in starts.iter().filter(|start| **start > from) {
        match &opened {
            Err(failure) if failure.exit() != Exit::TryAgain => opened = open(*start).await,
            _ => break,
        }
    }
    opened
}
