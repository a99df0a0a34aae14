//! Proves a plan, and asks the [verdict](crate::verdict) about its result.

use std::path::Path;

use pitr_format::Ts;

use super::by_keys::{self, KeyIndexLimits};
use super::error::PlanError;
use super::model::{Plan, Window};
use super::unproven::{plan_with_scope, readable};
use crate::coverage::{self, ProofScope};
use crate::inventory::{gaps, lost_metas};
use crate::open::Archive;
use crate::verdict::{Cause, Facts, Gap, Grade, Origin, Verdict};

/// A plan with the proof of exactly the metas that it has read.
#[non_exhaustive]
pub struct JudgedPlan {
    /// What a restore reads of the log.
    pub plan: Plan,
    /// The proof.
    pub proof: coverage::Proof,
    /// How far its result can be trusted.
    pub verdict: Verdict,
    /// The input of the verdict, including the proof.
    pub facts: Facts,
    /// Log files of an unproven time that no meta refers to.
    pub logs_without_meta: Vec<String>,
}

impl JudgedPlan {
    /// Plans a window that begins at `origin`, and judges it.
    pub async fn new(
        archive: &Archive,
        window: &Window,
        facts: Facts,
        origin: Origin,
        files: WorkFiles<'_>,
    ) -> Result<Self, PlanError> {
        let (plan, scope) = if origin.is_snapshot && origin.at == window.restored {
            // Nothing of the log is needed. It may end earlier, or be damaged there.
            let plan = Plan::of_snapshot(archive.info.uri.clone(), origin.at, archive.env());
            (
                Plan {
                    ranges: window.ranges.clone(),
                    ..plan
                },
                ProofScope::of_snapshot(origin.at),
            )
        } else {
            let (plan, scope) = plan_with_scope(archive, window, files.temp_dir).await?;
            (readable(archive, plan).await?, scope)
        };
        Self::judge(archive, (plan, scope), facts, origin, files).await
    }

    /// Like [`JudgedPlan::new`], but reads only the metadata of the ranges of the window, and leaves missing log files to the reader.
    /// Returns `None` unless the index proves these ranges complete.
    pub async fn by_keys(
        archive: &Archive,
        window: &Window,
        facts: Facts,
        origin: Origin,
        files: WorkFiles<'_>,
        limits: KeyIndexLimits,
    ) -> Option<Self> {
        // Only a full proof shows whether a recorded loss was repaired.
        let has_loss = facts.judge_from(origin, window.restored).grade == Grade::Refused;
        if has_loss || origin.at == window.restored {
            return None;
        }
        let (plan, scope) = by_keys::plan(archive, window, files.temp_dir, limits).await?;
        Self::judge(
            archive,
            (readable(archive, plan).await.ok()?, scope),
            facts,
            origin,
            files,
        )
        .await
        .ok()
    }

    async fn judge(
        archive: &Archive,
        (plan, mut scope): (Plan, ProofScope),
        mut facts: Facts,
        origin: Origin,
        files: WorkFiles<'_>,
    ) -> Result<Self, PlanError> {
        scope.has_no_notes = facts.has_no_notes;
        let mut proof = coverage::Proof::default();
        if origin.is_long_term {
            proof.objects.start = Some(origin.at);
            proof.objects.until = origin.at;
        } else {
            proof = gaps::prove(archive, &scope, files.proof_cache).await?;
        }
        facts.supersede_damage();
        gaps::add_proof(&mut facts, &proof);
        let logs_without_meta =
            Box::pin(lost_metas::add(archive, &proof, &mut facts, origin)).await?;
        Ok(JudgedPlan {
            logs_without_meta,
            verdict: facts.judge_from(origin, plan.restored),
            plan,
            proof,
            facts,
        })
    }

    /// Judges a plan that an earlier reader has proven from the same objects. Without `is_proven`, its log had no proof.
    pub fn of_cached(plan: Plan, mut facts: Facts, origin: Origin, is_proven: bool) -> Self {
        facts.supersede_proofs(Ts::MAX);
        facts.supersede_damage();
        if !is_proven {
            facts.add_gaps([Gap::new((origin.at, plan.restored), Cause::Unsealed)]);
        }
        let mut proof = coverage::Proof::default();
        proof.objects.start = Some(origin.at);
        proof.objects.until = plan.restored;
        JudgedPlan {
            verdict: facts.judge_from(origin, plan.restored),
            plan,
            proof,
            facts,
            logs_without_meta: Vec::new(),
        }
    }

    /// Returns the decisive gap if the result would be worse than `tolerance`.
    pub fn refusal(&self, tolerance: Grade) -> Option<Gap> {
        if tolerance == Grade::Refused {
            None
        } else if self.verdict.grade > tolerance {
            self.verdict.gaps().next().cloned()
        } else {
            self.verdict
                .refusal(self.proof.objects.start, self.plan.restored)
        }
    }

    /// Fails if the result would be wrong.
    pub fn refuse_gaps(self) -> Result<Self, PlanError> {
        match self.verdict.findings().first() {
            Some((Grade::Inexact | Grade::Refused, gap)) => {
                Err(PlanError::of_gap(&self.plan.uri, gap.clone()))
            }
            _ => Ok(self),
        }
    }
}

/// Local files that a plan may use.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkFiles<'a> {
    /// For the slices that do not fit into memory; without it, a long log is refused.
    pub temp_dir: Option<&'a Path>,
    /// Caches what proofs have read of the metas.
    pub proof_cache: Option<&'a Path>,
}
