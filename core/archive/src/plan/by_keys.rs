//! Plans some key ranges from the key sections of the [index](crate::meta_index), and from the metas that these do not describe.
//!
//! The usual chain and seal checks judge what was read, for these ranges only. Any doubt or error ends in `None`, and the caller then
//! makes an ordinary plan, which explains it. Log files are not listed, so a missing one is found when it is read.

use std::path::Path;
use std::pin::pin;

use bytes::Bytes;
use futures::StreamExt;
use pitr_format::chain::CoveredRange;
use pitr_format::meta_index::key_section::{Block, Directory, List, Row};
use pitr_format::{EncodedRange, Ts};
use pitr_proto::backup::FileType;
use pitr_storage::ObjectInfo;

use super::choice::Choice;
use super::meta_reader::MetaReader;
use super::model::{Plan, Window};
use super::passes::{MAX_PASSES, Planner};
use super::unproven::{admit, read_migrations, refuse_moved};
use crate::coverage::{MetaProof, ProofScope};
use crate::meta_index::key_reader::Section;
use crate::meta_index::reader::{Metas, SECTIONS_AT_ONCE};
use crate::open::Archive;
use crate::slices::Slice;
use crate::sorted::parts::Candidates;

const DECODED_AT_ONCE: usize = 2;

/// When a plan is made from the key sections of the index.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct KeyIndexLimits {
    /// With fewer indexed metas, an ordinary plan is as fast and checks more.
    pub min_metas: u64,
    /// The most compressed metadata to fetch.
    pub max_bytes: u64,
}

impl Default for KeyIndexLimits {
    fn default() -> Self {
        KeyIndexLimits {
            min_metas: 256,
            max_bytes: u64::MAX,
        }
    }
}

pub(super) async fn plan(
    archive: &Archive,
    window: &Window,
    temp_dir: Option<&Path>,
    limits: KeyIndexLimits,
) -> Option<(Plan, ProofScope)> {
    let index = Metas::open(archive).await;
    if index.indexed() < limits.min_metas.max(1) {
        return None;
    }
    let (start, migrations) = (
        admit(&archive.info, window).ok()?,
        read_migrations(archive).await.ok()?,
    );
    if !migrations.compactions.is_empty() {
        return None;
    }
    let planner = Planner {
        archive,
        window,
        start,
        temp_dir,
        migrations: &migrations,
    };
    let mut sorted = planner.find_sorted().await;
    let mut first = planner.first_guess(&sorted);
    for _ in 0..MAX_PASSES {
        // Without recorded ranges, only older metas show which keys the log has to cover.
        let since =
            (first > archive.info.log_min() && archive.info.start_probe.is_some()).then_some(first);
        sorted.rewind();
        let mut pass = Pass {
            planner: &planner,
            ranges: if window.ranges.is_empty() {
                vec![EncodedRange::ALL]
            } else {
                window.ranges.clone()
            },
            proof: MetaProof::new(archive, since, start, window.restored)?.for_keys(&window.ranges),
            choice: planner.new_choice().ok()?,
            sorted: &mut sorted,
        };
        pass.run(&index, since.unwrap_or_default(), limits.max_bytes)
            .await?;
        let Pass { proof, choice, .. } = pass;
        let needed = choice.needed_after();
        let scope = proof.finish(needed).await.ok()??;
        if !sorted.have_all_added() {
            sorted.drop_unfit();
        } else if since.is_some_and(|since| needed < since) {
            first = needed;
        } else {
            refuse_moved(&migrations, needed, window.restored).ok()?;
            let has_changed = read_migrations(archive).await.ok()? != migrations
                || archive.clone().raise_safepoint().await.ok()?;
            return (!has_changed)
                .then_some((choice.finish().ok()?, scope.for_keys(&window.ranges)));
        }
    }
    None
}

struct Pass<'a> {
    planner: &'a Planner<'a>,
    ranges: Vec<EncodedRange>,
    proof: MetaProof,
    choice: Choice,
    sorted: &'a mut Candidates,
}

impl Pass<'_> {
    /// Adds everything that was flushed since `first`, in the order of the names.
    async fn run(&mut self, index: &Metas, first: Ts, max_bytes: u64) -> Option<()> {
        let sealed_since = self.proof.is_sealed().then_some(first);
        let needs_metas = self.proof.is_sealed() || self.sorted.first_flush().is_some();
        let mut sections = index.sections(first, needs_metas).await.ok()?;
        for Section {
            name, directory, ..
        } in &mut sections
        {
            let is_in_time = directory.min_ts <= Some(self.planner.window.restored.get());
            let needs_metas =
                (self.proof.is_sealed() && is_in_time) || self.sorted.reaches(name.from);
            directory.blocks.retain(|block| match block.list() {
                List::Metas => needs_metas,
                List::Coverage => block.overlaps(&self.ranges),
                List::Slices => is_in_time && block.overlaps(&self.ranges),
            });
        }
        if sections.is_empty() || sections.iter().map(Section::bytes).sum::<u64>() > max_bytes {
            return None;
        }
        let mut reached = first;
        let groups: Vec<_> = sections
            .chunk_by(|one, next| one.name.to == next.name.from)
            .collect();
        for adjacent in groups {
            let from = adjacent.first()?.name.from;
            if reached < from {
                self.add_metas(
                    index
                        .between(reached, Some(from), sealed_since)
                        .await
                        .ok()??,
                )
                .await?;
            }
            self.add_sections(adjacent).await?;
            reached = adjacent.last()?.name.to;
        }
        self.add_metas(index.between(reached, None, sealed_since).await.ok()??)
            .await?;
        self.sorted
            .chosen_slices()
            .try_for_each(|slices| self.choice.add(slices))
            .ok()
    }

    async fn add_metas(&mut self, metas: Metas) -> Option<()> {
        self.planner
            .add_chained(metas, &mut self.proof, self.sorted, &mut self.choice)
            .await
            .ok()?
            .then_some(())
    }

    async fn add_sections(&mut self, sections: &[Section]) -> Option<()> {
        let archive = self.planner.archive;
        let reader = &MetaReader::new(archive);
        let reserved = futures::stream::iter(0..sections.len())
            .then(|number| async move { (number, reader.reserve(sections[number].bytes()).await) });
        let fetched = reserved.map(|(number, memory)| async move {
            (
                number,
                sections[number]
                    .frames(archive.storage(), archive.env())
                    .await,
                memory,
            )
        });
        // Each section lists tens of thousands of metas, so the next ones are decoded meanwhile.
        let decoded =
            fetched
                .buffered(SECTIONS_AT_ONCE)
                .map(|(number, frames, memory)| async move {
                    let frames = frames.ok()?;
                    let blocks = sections[number].directory.blocks.iter().cloned();
                    let blocks: Vec<_> = blocks.zip(frames.clone()).collect();
                    let metas = archive.env().unblock(move || listed_metas(&blocks));
                    Some((number, frames, metas.await.ok()??, memory))
                });
        let mut decoded = pin!(decoded.buffered(DECODED_AT_ONCE).boxed());
        while let Some(section) = decoded.next().await {
            let (number, frames, metas, _memory) = section?;
            self.add_section(&sections[number].directory, &frames, metas)?;
            self.proof.metas += u64::from(sections[number].name.metas);
        }
        Some(())
    }

    fn add_section(
        &mut self,
        directory: &Directory,
        frames: &[Bytes],
        metas: Vec<(ObjectInfo, u64)>,
    ) -> Option<()> {
        let (mut covered, mut is_sorted) = (vec![Vec::new(); directory.runs.len()], Vec::new());
        for (meta, checksum) in metas {
            self.proof.add_sealed(&meta, checksum);
            is_sorted.push(self.sorted.add(&meta));
        }
        let blocks = directory.blocks.iter().zip(frames);
        for (block, frame) in blocks.filter(|(block, _)| block.list() != List::Metas) {
            for row in rows_of(block, frame)?
                .into_iter()
                .filter(|row| row.overlaps(&self.ranges))
            {
                match block.list() {
                    List::Coverage => covered.get_mut(row.owner as usize)?.push(CoveredRange {
                        range: EncodedRange::new(row.start, row.end),
                        from: Ts::new(row.first_number),
                        to: Ts::new(row.second_number),
                    }),
                    List::Metas => {}
                    List::Slices if is_sorted.get(row.owner as usize) == Some(&true) => {}
                    List::Slices => {
                        let mut slice = Slice::decode(&row.value)?;
                        // Only puts are indexed, and the default of the field is a delete.
                        slice.info.set_type(FileType::Put);
                        (slice.info.start_key, slice.info.end_key) = (row.start, row.end);
                        self.choice.add(&[slice]).ok()?;
                    }
                }
            }
        }
        let is_provable = self.proof.is_sealed() || !directory.has_unchained;
        (is_provable
            && directory
                .runs
                .iter()
                .zip(covered)
                .all(|(run, covered)| self.proof.add_run(run, covered)))
        .then_some(())
    }
}

/// Returns the metas that these blocks list, each with its checksum.
fn listed_metas(blocks: &[(Block, Bytes)]) -> Option<Vec<(ObjectInfo, u64)>> {
    let mut metas = Vec::new();
    for (block, frame) in blocks.iter().filter(|(it, _)| it.list() == List::Metas) {
        for row in rows_of(block, frame)? {
            let meta = ObjectInfo {
                path: String::from_utf8(row.value.to_vec()).ok()?,
                size: row.first_number,
            };
            metas.push((meta, row.second_number));
        }
    }
    Some(metas)
}

fn rows_of(block: &Block, frame: &[u8]) -> Option<Vec<Row>> {
    block
        .rows(frame)
        .inspect_err(|error| tracing::info!(%error, "the key index is not used"))
        .ok()
}
