//! `volumes history --bursts`: the bursts of destructive changes in a folder.

use std::{fmt, slice};

use pitr_buckets::storage::quoted;
use pitr_failure::{Code, Exit, Failure, command};
use pitr_format::Ts;
use pitr_juicefs::bursts::{self, Burst, Choice, Removal, Start};
use pitr_juicefs::diff::Differences;
use pitr_juicefs::model::spelling::Speller;
use pitr_juicefs::model::tree::Tree;
use pitr_notation::time;
use pitr_queries::Access;
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::output::{self, Lines};
use super::volume_args::{ArchivedVolume, Interval, say_notes};

/// The characters of the longest bar.
const BAR_WIDTH: u64 = 40;

/// A bar of the histogram, or a burst. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Line {
    /// The destructive changes of the listed bursts in a part of the time.
    Bar(Bar),
    /// A burst. They follow the bars, oldest first.
    Burst(Box<ShownBurst>),
}

/// A bar of the histogram.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Bar {
    /// Its start.
    from: time::Shown,
    /// Its length.
    seconds: u64,
    /// The destructive changes in that time.
    changes: u64,
    #[serde(skip)]
    width: usize,
}

/// Destructive changes that probably have one cause.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ShownBurst {
    /// 1 for the most likely accident, 2 for the next one, and so on.
    rank: usize,
    /// The deepest folder that contains all of it. `\xNN` stands for one byte.
    folder: String,
    /// The last point in time before it: the `--since` of `volumes undo`, and the `--at` of `volumes recover`.
    before: time::Shown,
    /// Its first commit.
    first: time::Shown,
    /// Its last commit: the `--until` of `volumes undo`.
    last: time::Shown,
    /// Files and folders that were deleted, or moved to the trash.
    deleted: Amount,
    /// Files that were overwritten in place, after a truncation, or by a rename onto their name.
    overwritten: Amount,
    /// Files that were shortened, and not written again.
    truncated: Amount,
    /// Files and folders that were renamed or moved.
    renamed: Amount,
    /// Files and folders whose mode, owner, group or ACLs changed.
    permissions: Amount,
    /// New files that replace lost ones: under the same name, or under that with a suffix.
    added: Amount,
    /// The first paths that it harmed.
    examples: Vec<String>,
    /// It looks like ordinary work: temporary files, repeated saves, or the rotation of logs.
    is_routine: bool,
    /// It touches the start or the end of the search, and may be larger.
    may_be_incomplete: bool,
    /// The command that shows the plan to undo it.
    command: String,
    /// If it has pauses, it may include other work. These are its parts before and after each of the longest ones.
    parts: Vec<ShownPart>,
    #[serde(skip)]
    summary: String,
}

/// The changes of a burst before or after a pause.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct ShownPart {
    /// What they did, in words.
    summary: String,
    /// The command that shows the plan to undo only them.
    command: String,
}

/// A number of files and folders.
#[derive(Debug, Serialize, JsonSchema)]
struct Amount {
    /// How many.
    files: u64,
    /// The sum of their lengths.
    bytes: u64,
}

/// Lists up to `limit` bursts at and below a typed path.
pub(super) async fn run(
    path: &VolumePath,
    limit: usize,
    interval: &Interval,
    archived: &ArchivedVolume,
) -> Outcome {
    let (volume, log, start) = interval.open(archived, Access::Scan).await?;
    let listing = Box::pin(list(
        &log,
        start,
        &volume,
        path,
        limit,
        archived.output.json,
    ));
    let listed = log.data().while_read(listing).await;
    interval.judge(archived, &log, listed)
}

async fn list(
    log: &Differences,
    start: Start,
    volume: &str,
    path: &VolumePath,
    limit: usize,
    json: bool,
) -> Outcome {
    let (paths, notes) = bursts::stored_paths(log, volume, slice::from_ref(path)).await?;
    say_notes(&notes);
    let mut found = bursts::find(log, volume, &paths).await?;
    let Some(likeliest) = found.first().cloned() else {
        return Err(nothing_found(log, path));
    };
    let all = found.len();
    found.retain(|it| likeliest.is_routine || it.is_notable());
    let (has_routine, has_more) = (found.len() < all, found.len() > limit);
    found.truncate(limit);

    let mut out = Lines::new(json);
    let bars = bursts::histogram(&found);
    let highest = bars.iter().map(|bar| bar.changes).fold(1, u64::max);
    for bar in bars {
        out.print(&Line::Bar(Bar {
            from: time::show(bar.from),
            seconds: bar.seconds,
            changes: bar.changes,
            width: (bar.changes * BAR_WIDTH).div_ceil(highest) as usize,
        }))?;
    }
    let [from, to] = log.moments();
    let mut speller = Tree::new(log.data(), volume, from).speller(to);
    let mut ranked: Vec<_> = found.iter().zip(1..).collect();
    ranked.sort_by_key(|(burst, _)| burst.first);
    let (mut doubts, mut likeliest_command) = (Vec::new(), String::new());
    for (burst, rank) in ranked {
        let shown = show(burst, rank, start, volume, &paths, &mut speller).await?;
        doubts.extend(burst.pause_warning().map(|it| (it, shown.parts.clone())));
        if rank == 1 {
            likeliest_command.clone_from(&shown.command);
        }
        out.print(&Line::Burst(Box::new(shown)))?;
    }
    out.flush();

    output::say(&format!("note: the search ends at {}", time::line(to)));
    if found.len() > 1 && !likeliest.is_routine {
        let first = time::show(likeliest.first).to_second();
        output::say(&format!(
            "the most likely accident began at {first}: {likeliest}. To see the plan that undoes it, run `{likeliest_command}`"
        ));
    }
    for (warning, parts) in doubts {
        output::say(&format!("warning: {warning}"));
        let sides = ["before", "after"].into_iter().cycle();
        for (ShownPart { summary, command }, side) in parts.into_iter().zip(sides) {
            output::say(&format!(
                "to undo only a part ({summary}, {side} a pause): `{command}`"
            ));
        }
    }
    if found.iter().any(|burst| start.may_cut(burst)) {
        let (warning, advice) = (start.warning("a burst"), start.advice());
        output::say(&format!("warning: {warning}; {advice}"));
    }
    if found.iter().any(|burst| burst.may_continue) {
        output::say(
            "warning: a burst may continue after the end of the search: make sure that its cause has stopped, and run the command again",
        );
    }
    if has_routine {
        output::say("note: temporary files, repeated saves and rotated logs are omitted");
    }
    if has_more {
        output::say(
            "note: there are less likely accidents; raise `--limit`, or search a shorter period",
        );
    }
    Ok(Exit::Ok)
}

/// `searched`: the stored paths of the search.
async fn show(
    burst: &Burst,
    rank: usize,
    start: Start,
    volume: &str,
    searched: &[VolumePath],
    speller: &mut Speller<'_>,
) -> Result<ShownBurst, Failure> {
    let mut examples = Vec::new();
    for path in &burst.examples {
        examples.push(speller.text(path).await?);
    }
    // The folder of a searched file has others, which were not looked at.
    let is_inside = |path: &&VolumePath| path.names().starts_with(&burst.folder.names());
    let narrower = searched.iter().find(is_inside);
    let target = narrower.filter(|_| burst.removal != Some(Removal::Renamed));
    let path = quoted(&speller.text(target.unwrap_or(&burst.folder)).await?);
    let (since, until, volume) = (burst.before(), burst.last, quoted(volume));
    let command_for = |period: [Ts; 2]| {
        let [since, until] = period.map(time::argument);
        let command = output::advice(command![
            "volumes undo",
            "{path} --since {since} --until {until} --volume {volume}",
            Archive
        ]);
        command.trim_matches('`').to_owned()
    };
    let parts = burst.divisions.iter().flatten().map(|part| ShownPart {
        summary: part.counts.to_string(),
        command: command_for(part.period),
    });
    let (command, parts) = (command_for([since, until]), parts.collect());
    let counts = &burst.counts;
    Ok(ShownBurst {
        rank,
        folder: speller.text(&burst.folder).await?,
        before: time::show(since),
        first: time::show(burst.first),
        last: time::show(until),
        deleted: counts.deleted.into(),
        overwritten: counts.overwritten.into(),
        truncated: counts.truncated.into(),
        renamed: counts.renamed.into(),
        permissions: counts.permissions.into(),
        added: counts.added.into(),
        examples,
        is_routine: burst.is_routine,
        may_be_incomplete: start.may_cut(burst) || burst.may_continue,
        command,
        parts,
        summary: counts.to_string(),
    })
}

fn nothing_found(log: &Differences, path: &VolumePath) -> Failure {
    let [from, to] = log.moments().map(time::line);
    let what =
        format!("nothing was deleted, overwritten or renamed in {path} between {from} and {to}");
    Failure::new(Code::KeyNotInLog, what)
        .effect("the accident happened elsewhere, or at another time")
        .action("search another path or period")
}

/// Returns the lines that say which point in time a recovery has chosen, why, and which others there are.
pub(super) fn explain_choice(volume: &str, paths: &[VolumePath], choice: &Choice) -> String {
    let Choice { burst, reason, .. } = choice;
    let subject = match paths {
        [path] => format!("{volume}:{path} was"),
        _ => "the paths were".to_owned(),
    };
    let then = if burst.removal == Some(Removal::Renamed) && paths.len() == 1 {
        "then it was renamed or replaced".to_owned()
    } else {
        format!("then came a burst: {burst}")
    };
    let mut lines = vec![
        format!(
            "{subject} complete until {}; {then}",
            time::line(burst.before())
        ),
        format!("this burst was chosen because {reason}"),
    ];
    lines.extend(choice.alternatives.iter().map(|other| {
        let first = time::show(other.first).to_second();
        let doubt = if other.is_routine {
            "ordinary work? "
        } else {
            ""
        };
        format!(
            "another candidate: {doubt}{other}, from {first}: --at {}",
            time::argument(other.before())
        )
    }));
    lines.extend(burst.divisions.iter().map(|[_, later]| {
        let counts = later.counts;
        let before = time::argument(later.period[0]);
        format!("if the accident is only the part after a pause ({counts}): --at {before}")
    }));
    lines.join("\n")
}

impl From<bursts::Amount> for Amount {
    fn from(bursts::Amount { files, bytes }: bursts::Amount) -> Self {
        Amount { files, bytes }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Bar(bar) => {
                let text = format!(
                    "{} {:>8}  {}",
                    bar.from.to_second(),
                    bar.changes,
                    "#".repeat(bar.width)
                );
                f.write_str(text.trim_end())
            }
            Line::Burst(burst) => write!(
                f,
                "{} to {}  {}{} in {}, such as {}  {}",
                burst.first.to_second(),
                burst.last.to_second(),
                if burst.is_routine {
                    "ordinary work? "
                } else {
                    ""
                },
                burst.summary,
                burst.folder,
                burst.examples.join(", "),
                burst.command
            ),
        }
    }
}
