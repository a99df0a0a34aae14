//! Finds the volume and the point in time of a recovery.

use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_foundation::juicefs::range_of;
use pitr_foundation::time::{self, Point};
use pitr_timeline::{KeySelection, LogSource, When};

use super::work_dir::Identity;
use super::{Event, Request};
use crate::diff::Differences;
use crate::model::volumes;
use crate::search::Archived;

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
        None => {
            volumes::only(
                LogSource {
                    when: When {
                        point: request.at.clone(),
                        ..request.sources[0].when
                    },
                    ..request.sources[0].clone()
                },
                &request.options,
            )
            .await?
        }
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

/// Searches the last day of the archive, and then as far back as the volume has no gap.
async fn search(
    request: &Request,
    source: &LogSource,
    volume: &str,
    events: &dyn Fn(Event<'_>),
) -> Result<Ts, Failure> {
    let archived = Archived::read(source).await?;
    let (first, end) = (archived.first(), archived.end);
    let mut from = first.max(end.earlier(RECENT_MS));
    let warn = |text: String| events(Event::Warning(&text));
    loop {
        let log = archived.open_since(from, &request.options).await?;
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
                    let action = advice![
                        "specify the point in time with `--at`, for example from ",
                        command!["volumes history", "PATH", Archive],
                        ", or: ",
                        &failure.action
                    ];
                    failure.action(action)
                })?;
                events(Event::Found(&found, &others));
                // In a new archive, every deletion is close to the start.
                let has_lost_history =
                    searched > first || !source.timeline.info().truncate_safepoint.is_zero();
                if found.was_in_progress || found.may_begin_before && has_lost_history {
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
