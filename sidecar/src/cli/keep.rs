//! `keep` and `release`: protect a point in time from `log truncate`, with a pin or as a long-term state, and end that protection.

use std::sync::Arc;

use pitr_archive::{Archive, Env};
use pitr_catalog::holds::{self, Hold};
use pitr_catalog::states::report::CONTENTS_NOTICE;
use pitr_catalog::states::{Name, StateReport, StatesReport, names, store, with_tso};
use pitr_catalog::{Timeline, When, rounded};
use pitr_daemon::storage;
use pitr_failure::{Code, Exit, Failure, advice, command};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_notation::time;
use pitr_reader::resolve;
use pitr_recovery_window::pinning;
use pitr_recovery_window::present::Present;
use pitr_restore_worker::Progress;
use pitr_retention::states::{self, NewState};
use pitr_storage::SharedStorage;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, StorageArgs, optional_end, point_in, read_duration};
use super::key_args::KeyArgs;
use super::present_args::PresentArgs;
use super::verify_restore::RoomArgs;
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr keep before-upgrade -u PD:2379 -s s3://BUCKET/prod
  tikv-pitr keep audit --at -3d -s s3://BUCKET/prod
  tikv-pitr keep closing --only --expires 2040-01-01 -s s3://BUCKET/prod
  tikv-pitr keep -s s3://BUCKET/prod

A pin protects its point in time, and all later ones, from `log truncate` and from the retention
period of `serve`. With `--only`, just that point in time is retained, as a long-term state that
needs no log. `--at NAME` selects either in other commands.

Without `--at`, the command returns when the archive has every change so far, or fails. If the log
has ended, it uses that end, and warns.";

/// Arguments of `keep`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// Name of the pin or the long-term state to create. Without a name, all are listed.
    name: Option<String>,
    /// Earliest point in time that must remain restorable: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`,
    /// `-10m`, Unix time, a TSO, a name or `latest`. Default: now.
    #[arg(
        long,
        value_name = "TIME",
        allow_hyphen_values = true,
        requires = "name"
    )]
    at: Option<String>,
    /// Retain only this point in time, as a long-term state, and not the log after it. The state is created now.
    #[arg(long, requires = "name")]
    only: bool,
    /// Last day on which the name retains the state, a point in time, or a duration such as `90d`. Default: no limit.
    #[arg(long, value_name = "DATE", requires = "only")]
    expires: Option<String>,
    #[command(flatten)]
    present: PresentArgs,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    room: RoomArgs,
    #[command(flatten)]
    output: OutputArgs,
}

const RELEASE_EXAMPLES: &str = "\
Examples:
  tikv-pitr release before-upgrade -s s3://BUCKET/prod

Nothing is deleted until the next truncation.";

/// Arguments of `release`.
#[derive(Debug, clap::Args)]
#[command(after_help = RELEASE_EXAMPLES)]
pub struct ReleaseArgs {
    #[command(flatten)]
    storage: StorageArgs,
    /// Name of the pin or the long-term state, or the URL of a second copy that is no longer maintained.
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

/// The pins and the long-term states of an archive.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// All current pins, earliest first.
    held: Vec<Hold>,
    /// The long-term states; absent if there is neither a state nor a policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    long_term: Option<StatesReport>,
}

impl Report {
    fn text(&self) -> String {
        with_states(list(&self.held), self.long_term.as_ref())
    }
}

/// Runs `keep`.
pub async fn run(args: Args) -> Outcome {
    match &args.name {
        Some(name) if args.only => Box::pin(keep_state(&args, name)).await,
        Some(name) => pin(&args, name).await,
        None => {
            let storage = args.storage.storage.open_existing()?;
            show(&storage, args.output, Report::text).await
        }
    }
}

async fn pin(args: &Args, name: &str) -> Outcome {
    let storage = args.storage.storage.open_existing()?;
    let archive = Archive::open(storage, Env::default()).await?;
    let (at, present) = time_of(&Timeline::of(archive.clone()).await?, args).await?;

    let index = store::read(archive.storage()).await?;
    let mut given = index.states.iter().flat_map(|state| &state.names);
    let mut periods = index.states.iter().flat_map(|state| &state.periods);
    if given.any(|it| it.name == name) || periods.any(|it| it.name() == name) {
        let what = format!("{name} is already the name of a long-term state");
        return Err(Failure::new(Code::ObjectExists, what)
            .at(&archive.info.uri)
            .effect("no pin was created")
            .action("choose another name"));
    }

    let pin = match &present {
        Some(present) => {
            let wait = async |at| args.present.wait(present, at).await;
            Box::pin(pinning::keep_ahead(&archive, name, at, wait)).await?
        }
        None => pinning::keep(&archive, name, at).await?,
    };
    warn_of_meaning(&pin, at);
    show(archive.storage(), args.output, |_| line(&pin)).await
}

/// Warns if `--at NAME` may not select the `requested` time.
fn warn_of_meaning(Hold { name, at, .. }: &Hold, requested: Ts) {
    if at.ts() != requested {
        output::warn_of([advice![
            "the pin {name} already exists, and was not moved: `--at {name}` still means {at}. To move it, run ",
            command!["release", "{name}", Archive],
            ", and then this command again"
        ]]);
    }
    if names::is_time(name) {
        output::warn_of([format!(
            "`{name}` is also a point in time, so it does not select this pin: specify `--at {}`, or choose another name",
            time::argument(at.ts())
        )]);
    } else if names::is_reserved(name) {
        output::warn_of([format!(
            "a long-term state may get the name {name} too; `--at {name}` then still selects the pin"
        )]);
    }
}

async fn keep_state(args: &Args, name: &str) -> Outcome {
    let expires = expiry(args.expires.as_deref(), time::local_now())?;
    let url = args.keys.attach_to(&args.storage.storage)?;
    let temp_dir = args.room.temp_dir();
    let mut timeline = storage::timeline(&url, args.room.env(), temp_dir.clone()).await?;
    let (at, present) = time_of(&timeline, args).await?;
    let new = NewState {
        at,
        periods: Vec::new(),
        name: Some(Name {
            name: name.to_owned(),
            expires: expires.map(Ts::get),
        }),
    };
    if let Some(present) = present {
        let index = store::read(timeline.storage()).await?;
        new.check_name(timeline.archive(), &index).await?;
        let waited = args.present.wait(&present, at).await;
        waited.map_err(|failure| failure.effect("no long-term state was created"))?;
        timeline = timeline.reopen().await?;
    }

    let shown = Arc::new(Progress::default());
    let creating = states::create(&timeline, &new, &temp_dir, shown.clone());
    let state = progress::restoring(creating, &shown).await?;
    if state.has_volumes {
        args.output.warn(&[CONTENTS_NOTICE.to_owned()]);
    }
    if let Some(problem) = StateReport::of(timeline.archive(), &state, Vec::new()).problem {
        let warning = format!("the state may not be restorable or exact: {problem}");
        args.output.warn(&[warning]);
    }

    let until = expires.map_or("it is released".to_owned(), |at| time::show(at).local);
    let text = format!(
        "{name} retains only {}, until {until}\nsize: {}, of which {} is in files of its own",
        time::line(state.at),
        output::bytes(state.bytes),
        output::bytes(state.new_bytes)
    );
    show(timeline.storage(), args.output, |_| text).await
}

/// Returns the time to retain, and the present if the archive has yet to reach that time.
async fn time_of(timeline: &Timeline, args: &Args) -> Result<(Ts, Option<Present>), Failure> {
    if args.at.is_none() && timeline.info().backup_meta.is_some() {
        let mut present = args.present.now(timeline.archive()).await;
        Box::pin(present.allow_restart()).await?;
        let Some(ended) = present.ended() else {
            return Ok((present.at, Some(present)));
        };
        output::warn_of([format!(
            "{}. The latest restorable time is used instead of the present",
            ended.what
        )]);
    }
    Box::pin(rounded::refuse(timeline.storage(), args.at.as_deref())).await?;
    let mut at = point_in(timeline.storage(), args.at.as_deref()).await?;
    if args.only {
        at = with_tso(timeline.archive(), at).await?;
    }
    let inventory = timeline.inventory(Some(Ts::MAX)).await?;
    resolve(timeline.archive(), &inventory.facts, &When::given(at)).map(|at| (at, None))
}

fn expiry(text: Option<&str>, now: Ts) -> Result<Option<Ts>, Failure> {
    // Other flags refuse a date alone, because it names no point in time.
    let end_of_day = text
        .filter(|text| text.len() == "2040-01-01".len())
        .and_then(|text| text.parse::<jiff::civil::Date>().ok())
        .map(|date| format!("{date} 23:59:59"));
    let after_duration = |text: &str| {
        let span = read_duration(text.trim_start_matches('+'), time::DurationScale::Long).ok()?;
        let end = time::timestamp(now).checked_add(span).ok()?;
        let ms = end.as_millisecond().unsigned_abs();
        (ms <= Ts::MAX.physical_ms()).then_some(time::Point::Instant(ms))
    };
    let point = match text.and_then(after_duration) {
        None => optional_end(end_of_day.as_deref().or(text))?,
        point => point,
    };
    let Some(point) = point else {
        return Ok(None);
    };
    match point.resolve(now, None) {
        Ok(at) if at > now => Ok(Some(at)),
        _ => Err(Failure::new(Code::BadTime, "`--expires` is not in the future")
            .effect("nothing was changed")
            .action("specify a later date, or omit the flag to retain the state until it is released")),
    }
}

/// Runs `release`.
pub async fn release(args: ReleaseArgs) -> Outcome {
    let archive = Archive::open(args.storage.storage.open_existing()?, Env::default()).await?;
    // A pin comes first, as in `--at`.
    let released = if archive.catalog().promises.copies.contains_key(&args.name) {
        let remove = |catalog: &mut Catalog| {
            catalog.promises.copies.remove(&args.name);
        };
        pitr_catalog::catalog::record(&archive, remove)
            .await
            .map(drop)
    } else {
        holds::release(&archive, &args.name).await
    };
    match released {
        Err(failure) if failure.code == Code::ObjectNotFound => {
            if !states::release(&archive, &args.name).await? {
                return Err(failure.action(advice![
                    "no user has given a long-term state that name either; ",
                    command!["keep", Archive],
                    " lists both. The states of weeks, months and years expire by the policy"
                ]));
            }
        }
        released => released?,
    }
    let text = |remaining: &Report| format!("released {}\n{}", args.name, remaining.text());
    let shown = show(archive.storage(), args.output, text).await;
    shown.map_err(|failure| failure.effect(format!("{} was released", args.name)))
}

async fn show(
    storage: &SharedStorage,
    output: OutputArgs,
    text: impl FnOnce(&Report) -> String,
) -> Outcome {
    // With the catalog as it is now.
    let archive = Archive::open(storage.clone(), Env::default()).await?;
    let report = Report {
        held: holds::list(&archive).await?,
        long_term: long_term(&archive).await?,
    };
    output.show(&report, || text(&report))?;
    Ok(Exit::Ok)
}

/// Reads the long-term states for a report; `None` if there is nothing to show.
pub(super) async fn long_term(archive: &Archive) -> Result<Option<StatesReport>, Failure> {
    let index = store::read(archive.storage()).await?;
    let report = StatesReport::of(archive, &index, time::local_now());
    Ok((!report.is_empty()).then_some(report))
}

/// Appends the table of the long-term states to a text.
pub(super) fn with_states(text: String, report: Option<&StatesReport>) -> String {
    let Some(report) = report else {
        return text;
    };
    let row = |time: &str, tso: &str, size: &str, own: &str, kept_by: &str| {
        format!("{time:29}  {tso:18}  {size:>11}  {own:>11}  {kept_by}")
    };
    let (count, bytes) = (report.states.len(), output::bytes(report.stored_bytes));
    let mut lines = vec![
        text,
        String::new(),
        format!(
            "long-term states: {count}, {bytes}; policy: {}",
            report.policy
        ),
    ];
    if count > 0 {
        lines.push(row("TIME", "TSO", "SIZE", "ADDED", "KEPT BY"));
    }

    for state in &report.states {
        let kept_by = if state.kept_by.is_empty() {
            "nothing; the next truncation deletes it".to_owned()
        } else {
            state.kept_by.join(", ")
        };
        lines.push(row(
            &state.at.local,
            &state.at.tso.to_string(),
            &output::bytes(state.bytes),
            &output::bytes(state.new_bytes),
            &kept_by,
        ));
        lines.extend(state.problem.iter().map(|it| format!("  problem: {it}")));
        lines.extend(state.notes.iter().map(|it| format!("  {it}")));
    }
    lines.extend(
        report
            .contents_notice
            .iter()
            .map(|it| format!("note: {it}")),
    );
    lines.join("\n")
}

fn line(pin: &Hold) -> String {
    if pin.name == holds::LOST_CATALOG_PIN {
        return holds::lost_catalog_notice();
    }
    format!(
        "{} protects {} and all later points in time from deletion",
        pin.name, pin.at
    )
}

fn list(pins: &[Hold]) -> String {
    if pins.is_empty() {
        return "the archive has no pins".to_owned();
    }
    pins.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_can_only_expire_in_the_future() {
        let now = Ts::new(470_630_700_887_572_485);
        assert_eq!(expiry(None, now), Ok(None));
        let later = expiry(Some("2040-01-01T00:00:00Z"), now);
        assert_eq!(later, Ok(Some(Ts::compose(2_208_988_800_000, 0))));
        let in_90_days = Ts::compose(now.physical_ms() + 90 * 86_400_000, 0);
        for text in ["90d", "+90d", "90 days"] {
            assert_eq!(expiry(Some(text), now), Ok(Some(in_90_days)), "{text}");
        }
        for text in ["2020-01-01T00:00:00Z", "-1h", "latest", "0s", "5000y"] {
            assert_eq!(expiry(Some(text), now).unwrap_err().code, Code::BadTime);
        }
    }
}
