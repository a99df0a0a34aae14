//! Checks that the files of a restored or promoted volume still have their contents.
//!
//! The target cluster says which objects its files need, and the bucket says which exist. If the bucket cannot be listed from here, the
//! end of the archive says which slices JuiceFS still retained. Files in the trash are ignored, because their contents are meant to expire.
//!
//! | module | contents |
//! |---|---|
//! | `files` | reads the files of the target, in batches |
//! | `evidence` | looks a batch up in the bucket or in the log |
//! | `paths` | finds the paths of the affected files |

mod evidence;
mod files;
mod paths;

use std::collections::BTreeMap;

use pitr_buckets::storage::quoted;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_notation::time;
use pitr_queries::Options;
use pitr_reader::LogSource;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs;
use pitr_volume::path::VolumePath;
use pitr_volume::setting::Setting;

use self::evidence::Evidence;
use self::files::Files;
use crate::contents::check::State;

/// The affected files of a volume that are listed by their paths. `volumes check` lists all.
const MAX_NAMED_FILES: usize = 100;

/// A volume that was restored.
pub struct Request<'a> {
    /// The cluster that has it now.
    pub cluster: &'a Cluster,
    /// Its path there.
    pub volume: &'a str,
    /// Its path in the archive.
    pub archived_as: &'a str,
    /// The point in time.
    pub at: Ts,
    /// The archive, if it has a log.
    pub log: Option<&'a LogSource>,
    /// How that is read.
    pub options: &'a Options,
    /// The credentials of this process.
    pub clouds: &'a CloudAccess,
}

/// What is wrong with the contents of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The number of files in each state that is worse than [`State::Endangered`].
    pub counts: BTreeMap<State, u64>,
    /// The first of them, by path.
    pub files: Vec<(VolumePath, State)>,
    /// Why other files may lack their contents too.
    pub doubt: Option<String>,
}

impl Findings {
    /// Whether every file is known to have its contents.
    pub fn is_exact(&self) -> bool {
        self.counts.is_empty() && self.doubt.is_none()
    }

    /// Fails if contents are missing, or if they are in doubt and the user does not accept that.
    pub fn require(&self, request: &Request<'_>, accepts_doubts: bool) -> Result<(), Failure> {
        let failure = |what| {
            Failure::new(Code::RestoredWithoutContents, what)
                .at(format!("JuiceFS volume {:?}", request.volume))
        };
        let replaced = self.counts.get(&State::Replaced).copied().unwrap_or(0);
        let missing = self.counts.values().sum::<u64>() - replaced;
        let archived = quoted(request.archived_as);
        let at = time::argument(request.at);
        if missing > 0 {
            let what = format!("the contents of {} are missing", counted(missing, "file"));
            let action = if self.counts.contains_key(&State::Hidden) {
                let undelete = command![
                    "volumes undelete",
                    "/ --volume {archived} --at {at}",
                    Archive
                ];
                advice![
                    "the bucket retains the `hidden` ones: ",
                    undelete,
                    " brings them back"
                ]
            } else {
                let check = command!["volumes check", "--volume {archived} --at {at}", Archive];
                advice![
                    "take them from another point in time, or from a copy of the bucket. With access to the bucket, ",
                    check,
                    " lists them all"
                ]
            };
            return Err(failure(what).action(action));
        }
        if self.is_exact() || accepts_doubts {
            return Ok(());
        }
        let why = self.doubt.clone().unwrap_or_else(|| {
            format!(
                "the objects of {} were written after that point in time",
                counted(replaced, "file")
            )
        });
        Err(failure(format!("the contents of files are unproven: {why}"))
            .effect("the target matches the archive, and no contents are known to be missing")
            .action("run `juicefs fsck` on the restored volume, on a machine that can read its bucket"))
    }
}

/// Checks every file of a volume. A check that cannot be completed is a doubt.
pub async fn check(request: &Request<'_>) -> Findings {
    let mut findings = Findings::default();
    if let Err(failure) = Box::pin(collect(request, &mut findings)).await {
        findings.doubt = Some(failure.what);
    }
    findings
}

async fn collect(request: &Request<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let client = request.cluster.kv();
    let now = request.cluster.now().await?;
    let mut files = Files::new(&client, request.volume, now);
    let Some(first) = files.next_batch().await? else {
        return Ok(());
    };
    let setting = juicefs::get(&client, &juicefs::setting_key(request.volume), now).await?;
    let Some(setting) = setting.filter(|it| Setting::parse(it).is_ok_and(|it| it.has_bucket()))
    else {
        return Ok(());
    };

    let mut evidence = Evidence::new(request, setting, now);
    let mut named = Vec::new();
    let mut next = Some(first);
    while let Some(batch) = next {
        let states = evidence.look_up(&batch).await?;
        for (file, state) in batch.files.iter().zip(states) {
            if state > State::Endangered {
                *findings.counts.entry(state).or_default() += 1;
                if named.len() < MAX_NAMED_FILES {
                    named.push((*file, state));
                }
            }
        }
        drop(batch);
        next = files.next_batch().await?;
    }
    findings.doubt = evidence.doubt();

    let places: Vec<_> = named.iter().map(|(file, _)| *file).collect();
    let paths = paths::find(&client, request.volume, &places, now).await?;
    let states = named.into_iter().map(|(_, state)| state);
    findings.files = paths.into_iter().zip(states).collect();
    findings.files.sort();
    Ok(())
}
