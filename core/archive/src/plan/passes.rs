//! The passes over the metas that make a plan, cheapest first.
//!
//! | Pass | Its plan counts |
//! |---|---|
//! | the metas since shortly before the window | if their chain or their seals prove that no other one has a record that is needed |
//! | all metas that the index has, and newer ones | if these prove the same |
//! | all metas that a listing has | always. Whether it lacks something, a proof over the same names has to find out |

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use futures::TryStreamExt;
use pitr_format::sorted_part::SortedPartName;
use pitr_format::{Cf, Ts};

use super::choice::{self, Choice};
use super::error::PlanError;
use super::meta_reader::MetaReader;
use super::model::{Plan, Window};
use crate::compacted::{self, Sources};
use crate::coverage::{MetaProof, ProofScope};
use crate::merge::SortError;
use crate::meta_index::reader::{LOOK_BACK_MS, Metas};
use crate::migrations::Migrations;
use crate::open::{Archive, MetaObject};
use crate::scratch::Scratch;
use crate::slices::Slice;
use crate::sorted::parts::Candidates;

/// Metas read at once, if the budget has room for them.
const METAS_AT_ONCE: usize = 32;
/// Passes over the recent metas at most: the first, one that begins earlier, and one without the sorted parts that do not fit.
pub(super) const MAX_PASSES: usize = 3;
/// Longer than the default flush interval, because a proof needs a meta of each store from before its window.
const SHORT_LOOK_BACK_MS: u64 = 5 * 60 * 1000;

/// Makes one plan.
pub(super) struct Planner<'a> {
    pub archive: &'a Archive,
    pub window: &'a Window,
    /// The start of the window, which is known by now.
    pub start: Ts,
    pub temp_dir: Option<&'a Path>,
    pub migrations: &'a Migrations,
}

impl Planner<'_> {
    pub async fn run(&self) -> Result<(Plan, ProofScope), PlanError> {
        let sorted = self.find_sorted().await;
        let has_parts = sorted.first_flush().is_some();
        match self.run_with(sorted).await {
            // A part also holds commits after the window, whose values may be in a damaged meta that the window does not need.
            Err(PlanError::Damage(_)) if has_parts => self.run_with(Candidates::default()).await,
            planned => planned,
        }
    }

    async fn run_with(&self, mut sorted: Candidates) -> Result<(Plan, ProofScope), PlanError> {
        // The index still has what a compaction removed, and the chain has holes there.
        if self.migrations.compactions.is_empty() {
            let first = self.first_guess(&sorted);
            let short = self.short_guess(&sorted).filter(|short| *short > first);
            for first in short.map(Some).into_iter().chain([Some(first), None]) {
                if let Some((choice, scope)) = self.choose_proven(first, &mut sorted).await? {
                    return Ok((choice.finish()?, scope));
                }
            }
        }
        let mut choice = self.new_choice()?;
        let removed = self.choose_tables(&mut choice).await?;
        let metas = Metas::listing(self.archive).await?;
        let scope = ProofScope::of_listed(self.window.restored, &metas)?;
        let plan = self.choose_listed(choice, metas, sorted, &removed).await?;
        Ok((plan, scope))
    }

    /// Where the first pass begins. A short log is treated like a long one: it looks back at most half way to its begin.
    pub(super) fn first_guess(&self, sorted: &Candidates) -> Ts {
        let middle = Ts::new(self.archive.info.log_min().get().midpoint(self.start.get()));
        // Whether a part fits is known only from all of its metas.
        self.start
            .earlier(LOOK_BACK_MS)
            .max(middle)
            .min(sorted.first_flush().unwrap_or(Ts::MAX))
    }

    /// Where an even cheaper pass begins. A copy proves each of its steps with a plan, and without an index each meta takes a request.
    fn short_guess(&self, sorted: &Candidates) -> Option<Ts> {
        let is_short = self.window.restored.earlier(LOOK_BACK_MS) < self.start;
        (is_short && self.archive.catalog().copy.is_some() && sorted.first_flush().is_none())
            .then(|| self.start.earlier(SHORT_LOOK_BACK_MS))
    }

    pub(super) fn new_choice(&self) -> Result<Choice, PlanError> {
        let open = |dir: &Path| {
            let scratch = Scratch::open(dir, self.archive.env().random.as_ref());
            scratch.map(Arc::new).map_err(|source| {
                choice::failed(&SortError::Run {
                    path: dir.to_owned(),
                    action: "create",
                    source,
                })
            })
        };
        let scratch = self.temp_dir.map(open).transpose()?;
        Ok(Choice::new(self.archive, self.window, self.start, scratch))
    }

    /// The sorted parts that have less to read than the log.
    pub(super) async fn find_sorted(&self) -> Candidates {
        if !self.archive.reads_sorted_parts {
            return Candidates::default();
        }
        let choice = Choice::new(self.archive, self.window, self.start, None);
        let is_near = |part: &SortedPartName| choice.meets(part);
        // A truncation up to the start of the window would delete such a part, and the log that could replace it, while it is read.
        let may_expire = |slice: &Slice| {
            self.archive.info.log_min() < self.start
                && slice.cf == Cf::Write
                && slice.info.min_ts <= self.start.get()
        };
        let is_wanted =
            |slices: &[Slice]| choice.wants_most_of(slices) && !slices.iter().any(may_expire);
        let storage = self.archive.storage();
        let mut candidates = Candidates::find(storage, is_near, is_wanted).await;
        candidates.drop_if_locked(storage.as_ref()).await;
        candidates
    }

    /// Chooses from the metas that were flushed since `first`, or without it from those of the index. `None` unless their chain
    /// proves that nothing else is needed.
    async fn choose_proven(
        &self,
        mut first: Option<Ts>,
        sorted: &mut Candidates,
    ) -> Result<Option<(Choice, ProofScope)>, PlanError> {
        let info = &self.archive.info;
        let is_sealed = self
            .archive
            .catalog()
            .seals
            .proves(self.start, self.window.restored);
        for _ in 0..MAX_PASSES {
            let metas = match first {
                Some(first) if first <= info.log_min() => None,
                Some(first) => Metas::since(self.archive, first, is_sealed).await?,
                None => Metas::trusting(self.archive, is_sealed).await?,
            };
            let proof = MetaProof::new(self.archive, first, self.start, self.window.restored);
            let Some((metas, mut proof)) = metas.zip(proof) else {
                break;
            };
            let mut choice = self.new_choice()?;
            sorted.rewind();
            if !self
                .add_chained(metas, &mut proof, sorted, &mut choice)
                .await?
            {
                break;
            }
            for slices in sorted.chosen_slices() {
                choice.add(slices)?;
            }
            let needed = choice.needed_after();
            let Some(scope) = proof.finish(needed).await? else {
                break;
            };
            if !sorted.have_all_added() {
                sorted.drop_unfit();
            } else if first.is_some_and(|first| needed < first) {
                first = Some(needed);
            } else {
                return Ok(Some((choice, scope)));
            }
        }
        Ok(None)
    }

    /// Adds metas to a proof and a choice; `false` if one of them cannot be read, or proves nothing.
    pub(super) async fn add_chained(
        &self,
        metas: Metas,
        proof: &mut MetaProof,
        sorted: &mut Candidates,
        choice: &mut Choice,
    ) -> Result<bool, PlanError> {
        let reader = MetaReader::new(self.archive);
        let mut metas = pin!(reader.reads(metas).try_buffered(METAS_AT_ONCE));
        while let Some(meta) = metas.try_next().await? {
            let Ok(Ok(bytes)) = meta.bytes else {
                return Ok(false);
            };
            let path = meta.listed.object.path.clone();
            let is_sorted = sorted.add(&meta.listed.object);
            if !proof.add(meta.listed, &bytes) {
                return Ok(false);
            }
            if is_sorted {
                continue;
            }
            match MetaObject::of(path, Ok(bytes)).content {
                Ok(content) => choice.add(&content.slices)?,
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Adds the tables that have parts of the log, and says which ones if metas may still name them.
    async fn choose_tables(&self, choice: &mut Choice) -> Result<Sources, PlanError> {
        let storage = self.archive.storage().as_ref();
        let clock = self.archive.env().clock.as_ref();
        let mut sources = Sources::default();
        // Values may be far older than what refers to them.
        let wanted = self.migrations.compactions.iter();
        for compaction in wanted.filter(|compaction| compaction.times.from < self.window.restored) {
            compacted::read(storage, clock, compaction, |sorted| {
                if self.migrations.is_unfinished {
                    sources.add(&sorted.sources);
                }
                let tables: Vec<_> = sorted.tables.into_iter().map(|table| table.slice).collect();
                choice.add(&tables)
            })
            .await?;
        }
        Ok(sources)
    }

    /// Completes a choice with the metas of a listing, without the slices that a compaction has `removed`.
    async fn choose_listed(
        &self,
        mut choice: Choice,
        mut metas: Metas,
        mut sorted: Candidates,
        removed: &Sources,
    ) -> Result<Plan, PlanError> {
        sorted.rewind();
        metas.for_each_listed(|meta| {
            sorted.add(meta);
        })?;
        let sorted = sorted.choose();
        metas.leave_out(|meta| sorted.has(meta))?;
        for slices in &sorted.slices {
            choice.add(slices)?;
        }
        let reader = MetaReader::new(self.archive);
        let mut metas = pin!(reader.reads(metas).try_buffer_unordered(METAS_AT_ONCE));
        let mut damaged = Vec::new();
        while let Some(meta) = metas.try_next().await? {
            let object = MetaObject::of(meta.listed.object.path, meta.bytes?);
            match object.content {
                Ok(mut content) => {
                    content.slices.retain(|slice| !removed.has(slice));
                    choice.add(&content.slices)?;
                }
                Err(damage) => damaged.push((object.path, damage)),
            }
        }
        damaged.retain(|(path, _)| choice.may_need(path));
        // Of several, the first is named, whichever was read first.
        match damaged.into_iter().map(|(_, damage)| damage).min() {
            Some(damage) => Err(damage.into()),
            None => choice.finish(),
        }
    }
}
