//! What a restore or a promotion does for the applications in its target once the keys are there: it checks the contents of JuiceFS
//! volumes, and turns off the deletions of TiDB.

use std::path::PathBuf;

use pitr_archive::Env;
use pitr_buckets::storage_url::environment;
use pitr_catalog::Timeline;
use pitr_failure::{Advice, Code, Failure};
use pitr_format::Ts;
use pitr_juicefs::restored::{self, Findings, Request};
use pitr_queries::{Access, Options};
use pitr_reader::LogSource;
use pitr_restore::{Restored, StopSignal};
use pitr_restore_worker::restore::Versions;
use pitr_standby::{Promoted, Source};
use pitr_tables::restored::{NOTICE, turn_off_deletions};
use pitr_tikv::cluster::Cluster;

use super::args::PdArgs;
use super::output;
use super::volumes_check::ShownState;

/// The temporary space for the end of the log, which is read once, in order.
const CACHE_BYTES: u64 = 1 << 30;

/// The cluster that was restored or promoted.
struct Target<'a> {
    pd: &'a PdArgs,
    at: Ts,
    /// The path of each JuiceFS volume there, and in the archive.
    volumes: Vec<(&'a str, &'a str)>,
    /// Whether all keys were restored, and not one volume or only changes.
    is_whole: bool,
    /// Whether older versions of the keys were restored too.
    has_history: bool,
    timeline: Option<Timeline>,
    temp_dir: PathBuf,
    accepts_doubts: bool,
}

#[derive(Default)]
struct Verdict {
    warnings: Vec<String>,
    /// Whether contents are missing or in doubt, even if the user accepts that.
    is_inexact: bool,
    problems: Vec<Failure>,
}

/// Completes a restore, unless its target is already known to be unreadable.
pub(super) async fn finish_restore(
    restored: &mut Restored,
    pd: &PdArgs,
    temp_dir: PathBuf,
    versions: Versions,
    accepts_doubts: bool,
    stop: &StopSignal,
) {
    if restored.proof.is_none() {
        return;
    }
    let plan = &restored.plan;
    let volumes = restored.written.volumes.iter().map(|volume| {
        let archived_as = plan.volume.as_ref().map_or(volume, |rename| &rename.from);
        (volume.as_str(), archived_as.as_str())
    });
    let changes_only = plan.log.as_ref().is_some_and(|log| log.changes_only);
    let target = Target {
        pd,
        at: plan.restored,
        volumes: volumes.collect(),
        is_whole: !plan.is_part && !changes_only && restored.written.finishes,
        has_history: versions == Versions::All,
        timeline: plan.log.as_ref().map(|log| log.timeline.clone()),
        temp_dir,
        accepts_doubts,
    };
    let verdict = tokio::select! {
        biased;
        verdict = Box::pin(target.finish()) => verdict,
        () = stop.clone() => {
            let mut verdict = Verdict::unchecked("ended by a signal");
            if plan.volume.is_none() {
                verdict.problems[0].action = "run the same command again, which completes the restore".into();
            }
            verdict
        }
    };
    restored.is_verified &= verdict.is_verified();
    if restored.problem.is_none() {
        restored.problem = verdict.require("restored").err();
    }
    let warnings = verdict.warnings.into_iter().map(Advice::from);
    restored.warnings.extend(warnings);
}

/// Completes a promotion. Returns the failure with which the command ends if the promotion itself has none.
pub(super) async fn finish_promotion(
    promoted: &mut Promoted,
    pd: &PdArgs,
    archive: Option<&Source>,
    accepts_doubts: bool,
) -> Result<(), Failure> {
    // Without it, the bucket is the only evidence.
    let timeline = match archive.filter(|_| !promoted.volumes.is_empty()) {
        Some(archive) => Box::pin(Timeline::open(archive.storage.clone(), Env::default()))
            .await
            .ok(),
        None => None,
    };
    let volumes = promoted.volumes.iter().map(|it| (it.as_str(), it.as_str()));
    let target = Target {
        pd,
        at: promoted.promoted_at.ts(),
        volumes: volumes.collect(),
        is_whole: true,
        has_history: false,
        timeline,
        temp_dir: std::env::temp_dir(),
        accepts_doubts,
    };
    let verdict = Box::pin(target.finish()).await;
    promoted.verified &= verdict.is_verified();
    promoted.nothing_lost &= promoted.verified;
    let required = verdict.require("promoted");
    promoted.warnings.extend(verdict.warnings);
    required
}

impl Target<'_> {
    async fn finish(&self) -> Verdict {
        let cluster = match self.pd.connect().await {
            Ok(cluster) => cluster,
            Err(failure) => return Verdict::unchecked(&failure.what),
        };
        let mut verdict = Verdict::default();
        if self.is_whole {
            match turn_off_deletions(&cluster, self.at, self.has_history).await {
                Ok(has_tidb) => verdict.warnings.extend(has_tidb.then(|| NOTICE.to_owned())),
                Err(failure) => {
                    // Another failure may end the command instead.
                    verdict
                        .warnings
                        .push(format!("{}: {}", failure.what, failure.action));
                    verdict.problems.push(failure);
                }
            }
        }
        self.check_contents(&cluster, &mut verdict).await;
        verdict
    }

    async fn check_contents(&self, cluster: &Cluster, verdict: &mut Verdict) {
        let log = self.timeline.clone().map(LogSource::whole);
        let clouds = environment();
        let options = Options {
            temp_dir: self.temp_dir.clone(),
            cache_bytes: CACHE_BYTES,
            index_dir: None,
            access: Access::Scan,
        };
        for (volume, archived_as) in &self.volumes {
            output::say(&format!(
                "checking the file contents of the volume {volume:?}"
            ));
            let request = Request {
                cluster,
                volume,
                archived_as,
                at: self.at,
                log: log.as_ref(),
                options: &options,
                clouds: &clouds,
            };
            let findings = restored::check(&request).await;
            if !findings.is_exact() {
                verdict.is_inexact = true;
                verdict.warnings.push(describe(volume, &findings));
            }
            let required = findings.require(&request, self.accepts_doubts);
            verdict.problems.extend(required.err());
        }
    }
}

impl Verdict {
    fn unchecked(why: &str) -> Self {
        let what = format!("the target could not be checked for JuiceFS and TiDB: {why}");
        let failure = Failure::new(Code::ProofNotMade, what)
            .effect("the target matches the archive")
            .action("run `juicefs fsck` on each JuiceFS volume. If TiDB uses the cluster, turn off `tidb_ttl_job_enable` and `tidb_gc_enable` immediately after it starts");
        Verdict {
            problems: vec![failure],
            ..Verdict::default()
        }
    }

    fn is_verified(&self) -> bool {
        !self.is_inexact && self.problems.is_empty()
    }

    fn require(&self, done: &str) -> Result<(), Failure> {
        let Some(problem) = self.problems.first() else {
            return Ok(());
        };
        Err(Failure {
            what: format!("{done}, but {}", problem.what),
            ..problem.clone()
        })
    }
}

fn describe(volume: &str, findings: &Findings) -> String {
    let mut lines = vec![format!(
        "files of the JuiceFS volume {volume:?} may be unreadable:"
    )];
    for (path, state) in &findings.files {
        lines.push(format!("{:<10} {path}", ShownState::from(*state).as_str()));
    }
    let unnamed = findings.counts.values().sum::<u64>() - findings.files.len() as u64;
    if unnamed > 0 {
        lines.push(format!("and {unnamed} more"));
    }
    lines.extend(findings.doubt.clone());
    lines.join("\n  ")
}
