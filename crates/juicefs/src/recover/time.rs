//! Finds the volume and the point in time of a recovery.

use std::time::Duration;

use pitr_format::{EncodedRange, Ts};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::juicefs::range_of;
use pitr_operations::past::PastData;
use pitr_operations::time::Point;
use pitr_operations::timeline::recovery_window::ArchiveFacts;
use pitr_operations::timeline::{KeySelection, LogSource, When};
use pitr_restore_worker::restore::Versions;

use super::work_dir::Identity;
use super::{Event, Request};
use crate::diff::Differences;
use crate::model::volumes;

/// The end of the archive that is searched first, so that an old clean-up is not taken for the accident.
const RECENT: Duration = Duration::from_secs(24 * 3600);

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
    let data = PastData::open(source, Versions::Newest, request.options.clone()).await?;
    let finding = volumes::find(&data, vec![EncodedRange::ALL], data.plan().restored);
    let mut found = data.while_read(finding).await?;
    let failure = match found.len() {
        1 => return Ok(found.remove(0)),
        0 => Failure::new(
            Code::VolumeNotInArchive,
            "the archive has no JuiceFS volume",
        )
        .action("give the archive of the volume"),
        _ => Failure::new(
            Code::BadArguments,
            format!("the archive has several volumes: {found:?}"),
        )
        .action("name one with `--volume`"),
    };
    Err(failure.at(&data.plan().slices.uri))
}

/// Searches the last day of the archive, and then as far back as it has no gap.
async fn search(
    request: &Request,
    source: &LogSource,
    volume: &str,
    events: &dyn Fn(Event<'_>),
) -> Result<Ts, Failure> {
    let stretches = ArchiveFacts::read(&source.timeline)
        .await?
        .window()
        .stretches();
    let Some((first, last)) = stretches.into_iter().rfind(|(first, last)| first < last) else {
        // It fails with the reason.
        source.clone().open().await?;
        return Err(Failure::new(
            Code::NoCheckpoint,
            "the archive has no log that could be searched",
        )
        .action("give the point in time with `--at`"));
    };
    let source = LogSource {
        when: When::at(last),
        ..source.clone()
    };
    let mut from = first.max(last.earlier(RECENT.as_millis() as u64));
    loop {
        let log =
            Differences::open(source.clone(), &Point::Tso(from), request.options.clone()).await?;
        match log.find_deleted(&request.path, Some(volume)).await {
            Err(failure) if failure.code == Code::KeyNotInLog && from > first => from = first,
            Ok((found, _)) if found.may_begin_before && from > first => {
                from = first.max(from.earlier(RECENT.as_millis() as u64))
            }
            Ok((found, others)) => {
                events(Event::Found(&found, &others));
                return Ok(found.whole_until());
            }
            Err(failure) => {
                let action = format!(
                    "{}. With `--at`, the path is recovered as it was at any point in time",
                    failure.action
                );
                return Err(failure.action(action));
            }
        }
    }
}
