//! `volumes undelete`: shows contents again that were deleted, in a bucket that keeps them.

use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_juicefs::contents::check::State;
use pitr_juicefs::contents::undelete::{Undeleted, adopt_from_recoveries, undelete};
use pitr_juicefs::diff::Differences;
use pitr_notation::plural::counted;
use pitr_notation::time::Point;
use pitr_reader::{KeySelection, LogSource, VolumeRename};
use pitr_restore::volume_restore::VolumeOrigin;
use pitr_restore::{Job, Options, Source};
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs};
use super::interrupt::Interrupt;
use super::path_args::unambiguous_path;
use super::reading::reading;
use super::restore_display::{self, Lines};
use super::restore_point::target_of;
use super::volumes_check::{ShownState, VolumeArgs};
use super::{Outcome, interruptible, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes undelete /photos --volume vol --at -1h -s s3://BUCKET/prod
  tikv-pitr volumes undelete /photos --volume vol --at -1h --as vol-before -u PD:2379 -s s3://BUCKET/prod

Then copy the files from a `view` of that point in time, or from the volume named by `--as`. If
`juicefs gc --delete` runs on the live volume first, it hides the unreferenced contents again;
in that case, repeat this command. After copying, run `volumes hide`.";

/// Arguments of `volumes undelete`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Path of the folder or file in the volume.
    #[arg(value_parser = unambiguous_path())]
    path: VolumePath,
    #[command(flatten)]
    volume: VolumeArgs,
    /// Also restore the metadata of the volume under this name, next to the live volume, as `restore point` does with `--volume` and
    /// `--as`.
    #[arg(long = "as", value_name = "NAME")]
    copy: Option<String>,
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The objects that were restored.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The bucket, without credentials.
    bucket: String,
    /// Files whose contents can be read again.
    files: u64,
    /// Objects of these files that were restored.
    objects: u64,
    /// Files whose contents were intact.
    intact: u64,
    /// Files whose contents are gone, archived or replaced.
    lost: Vec<String>,
    /// The restored volume, named by the path in its metadata URL; null if none was restored.
    copy: Option<String>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let (mut report, mut at) = (Report::default(), Ts::ZERO);
    let mut trusted = Ok(());
    let showing = async {
        let log = args.volume.open().await?;
        at = log.moments()[0];
        let trust = log.trust_at(at);
        trust.require_before_use()?;
        trusted = trust.require();
        log.data().while_read(show(&args, &log, &mut report)).await
    };
    interruptible(|| reading(args.volume.past.url(), showing)).await?;
    if let Some(name) = &args.copy {
        restore_metadata(&args, name, at).await?;
        report.copy = Some(name.clone());
    }
    args.output.show(&report, || text(&report))?;
    if report.objects > 0 {
        output::say(
            "note: copy the files before `juicefs gc --delete` runs on the live volume. If it runs first, it hides the contents again and you must repeat this command",
        );
    }
    match report.lost.len() {
        0 => trusted.map(|()| Exit::Ok),
        lost => {
            let what = format!("the contents of {} cannot be read", counted(lost, "file"));
            Err(Failure::new(Code::ContentsMissing, what).at(report.bucket))
        }
    }
}

async fn show(args: &Args, log: &Differences, report: &mut Report) -> Outcome {
    let contents = args.volume.contents(log, &args.path).await?;
    report.bucket = contents.bucket().uri();
    adopt_from_recoveries(contents.bucket(), args.copy.as_deref()).await?;
    let (mut check, mut speller) = (contents.check(), args.volume.speller(log));
    let mut hidden = 0;
    // What cannot come back is known before anything is changed.
    while let Some(files) = check.next().await? {
        for file in files {
            match file.state {
                State::Archived | State::Replaced | State::Lost => {
                    hidden += u64::from(file.state == State::Archived && !file.hidden.is_empty());
                    let path = speller.text(&file.path).await?;
                    output::say(&format!(
                        "{}: {path}",
                        ShownState::from(file.state).as_str()
                    ));
                    report.lost.push(path);
                }
                State::Hidden => hidden += 1,
                State::Intact | State::Endangered => report.intact += 1,
            }
        }
    }
    if hidden == 0 {
        return match (report.intact, report.lost.len()) {
            (0, 0) => {
                let what = format!("there was no file in {} at that point in time", args.path);
                Err(Failure::new(Code::KeyNotInLog, what).effect("nothing was changed"))
            }
            (0, lost) => {
                let what = format!(
                    "nothing can be recovered: the contents of {} are gone",
                    counted(lost, "file")
                );
                Err(Failure::new(Code::ContentsMissing, what)
                    .at(&report.bucket)
                    .effect("nothing was changed"))
            }
            _ => Ok(Exit::Ok),
        };
    }
    let Undeleted { files, objects } = undelete(&contents, args.copy.as_deref()).await?;
    (report.files, report.objects) = (files, objects);
    Ok(Exit::Ok)
}

/// Restores the volume under another name, unless that was done already.
async fn restore_metadata(args: &Args, name: &str, at: Ts) -> Result<(), Failure> {
    let stop = Interrupt::listen()?.into_signal();
    let origin = VolumeOrigin::read(&args.pd.connect().await?, name).await?;
    if origin.is_some_and(|origin| origin.whole.is_some() && origin.restored_ts == at.get()) {
        output::say(&format!("the volume {name:?} was restored already"));
        return Ok(());
    }
    let past = args.volume.past.options();
    let job = Job {
        source: Source::Log(Box::new(LogSource {
            keys: KeySelection::Volume(VolumeRename {
                from: args.volume.name.clone(),
                to: name.to_owned(),
            }),
            ..args.volume.past.source(Some(Point::Tso(at))).await?
        })),
        target: target_of(&args.pd)?,
        options: Options {
            temp_dir: past.temp_dir,
            ..Options::default()
        },
        stop,
    };
    restore_display::end(restore_display::run(job, Lines::Steps).await?).map(drop)
}

fn text(report: &Report) -> String {
    let Report {
        bucket,
        files,
        objects,
        intact,
        copy,
        ..
    } = report;
    let mut text = match objects {
        0 => format!(
            "nothing is hidden in {bucket}; the contents of {} are intact",
            counted(intact, "file")
        ),
        _ => format!(
            "the contents of {} can be read again ({} in {bucket})",
            counted(files, "file"),
            counted(objects, "object")
        ),
    };
    if let Some(copy) = copy {
        text.push_str(&format!("\nrestored volume: {copy:?}"));
    }
    text
}
