//! A store that writes the log itself: its metas have no chain, it counts its log files, and a coordinator seals them.

use std::collections::BTreeSet;

use pitr_archive::seals::Sealer;
use pitr_format::Ts;
use pitr_format::chain::ChainLink;
use pitr_format::meta::{decode_metadata, encode_metadata};
use pitr_format::object_name::{META_DIR, MetaName};
use pitr_format::seal::{Counters, Round, SEALS_DIR, StoreReading};

use crate::World;
use crate::oracle::Interval;
use crate::steps::{Sealing, UndatedName};

/// So few that most sequences have parts, and some merge them.
const RECENT_METAS: usize = 2;

/// What the store and its coordinator know.
#[derive(Clone, Default)]
pub(crate) struct TikvLog {
    counters: Counters,
    /// The registration of the task, its first checkpoint, and the counters then.
    registration: Option<(i64, Ts, Counters)>,
    /// Metas that the next seal will have.
    unsealed: BTreeSet<String>,
    sealed: BTreeSet<String>,
    /// The checkpoint before the first flush that awaits its seal.
    unsealed_since: Option<Ts>,
    /// The counters of these flushes are gone, so no later seal proves them.
    has_lost_count: bool,
    /// The store has restarted since the last seal.
    has_restarted: bool,
    /// Metas that a seal has recorded as lost.
    pub recorded_losses: Vec<String>,
}

impl TikvLog {
    /// The process of the store starts again.
    pub fn restart(&mut self, now_ms: u64) {
        self.lose_count();
        self.has_restarted = true;
        self.counters = Counters {
            started: now_ms,
            ..Counters::default()
        };
    }

    /// The flushes that await their seal can no longer be counted.
    pub fn lose_count(&mut self) {
        self.has_lost_count |= self.unsealed_since.is_some();
    }

    /// The next flush belongs to another task.
    pub fn stop_task(&mut self) {
        self.lose_count();
        self.registration = None;
        self.unsealed.clear();
    }
}

impl World {
    /// Turns the last flush into one of TiKV, and seals it. `resolved` is its progress.
    pub(crate) async fn finish_tikv_flush(&mut self, sealing: Sealing, resolved: Ts, now: Ts) {
        let first = (self.now_ms as i64, self.checkpoint, self.tikv.counters);
        let (registration, begin, baseline) = *self.tikv.registration.get_or_insert(first);
        let may_lose = self.tikv.unsealed.is_empty() && !self.is_harmed(SEALS_DIR);
        let written = self.remove_chain(sealing);
        self.tikv.unsealed.extend(written.clone());
        if self.tikv.has_restarted {
            // Either process of the store may have raised the checkpoint that has no seal.
            self.tikv.lose_count();
        }
        let since = *self.tikv.unsealed_since.get_or_insert(self.checkpoint);
        self.model.oracle.unsealed.push(Interval::new(since, now));
        if sealing == Sealing::Later || !self.catch_up().await {
            return;
        }
        let round = Round {
            registration,
            begin,
            stored: self.checkpoint,
            candidate: resolved,
            now,
            stores: vec![StoreReading {
                store: 1,
                counters: Some(self.tikv.counters),
                baseline: Some(baseline),
                ..StoreReading::default()
            }],
        };
        // Without new progress there is no round.
        if resolved <= self.checkpoint {
            return;
        }
        if let Some(meta) = written
            .filter(|_| sealing == Sealing::AfterLoss && may_lose && !self.tikv.has_lost_count)
        {
            self.storage.contents().harm(&meta, None);
            self.tikv.recorded_losses.push(meta);
            self.tikv.unsealed.clear();
            (self.was_harmed, self.target.may_refuse) = (true, true);
        }
        let mut sealer = Sealer::new(self.shared(), self.process.env());
        sealer.recent_metas = RECENT_METAS;
        if let Err(error) = sealer.seal(&round).await {
            // The next round seals these metas too.
            assert!(self.is_harmed(""), "{error}");
            return;
        }
        (self.tikv.unsealed_since, self.tikv.has_restarted) = (None, false);
        if !std::mem::take(&mut self.tikv.has_lost_count) {
            self.model
                .oracle
                .unsealed
                .retain(|times| times.after != since);
        }
        self.tikv.sealed.append(&mut self.tikv.unsealed);
    }

    /// Nothing shows that a checkpoint of TiKV has changed, or that a meta is missing which no seal names.
    pub(crate) fn unprovable_objects(&self, is_loss: bool) -> BTreeSet<String> {
        let (lacks_seal, lacks_meta) = (self.is_harmed(SEALS_DIR), self.is_harmed(META_DIR));
        let is_unprovable = |path: &&String| {
            path.ends_with(".ts") && !is_loss
                || path.starts_with(META_DIR) && (lacks_seal || !self.tikv.sealed.contains(*path))
                || path.starts_with(SEALS_DIR) && lacks_meta
        };
        let contents = self.storage.contents();
        let paths = contents.objects.keys().filter(|_| self.is_written_by_tikv);
        paths.filter(is_unprovable).cloned().collect()
    }

    fn is_harmed(&self, folder: &str) -> bool {
        let contents = self.storage.contents();
        contents.harmed.keys().any(|path| path.starts_with(folder))
    }

    /// Takes the tags and the note out of the observer's meta, and counts its log files. Returns its path, unless it was empty.
    fn remove_chain(&mut self, sealing: Sealing) -> Option<String> {
        let mut contents = self.storage.contents();
        let is_chained =
            |path: &&String| path.starts_with(META_DIR) && ChainLink::of(path).is_some();
        let chained = contents.objects.keys().find(is_chained)?.clone();
        let mut metadata =
            decode_metadata(&contents.objects.remove(&chained).unwrap().bytes).unwrap();
        metadata.files.clear();
        metadata.file_groups.first()?;
        for group in &metadata.file_groups {
            self.tikv.counters.files += 1;
            self.tikv.counters.bytes += group.length;
        }
        let name = MetaName::parse(&chained).unwrap();
        let path = match sealing {
            Sealing::Undated(UndatedName::Decimal) => format!(
                "{META_DIR}0-{}.meta",
                uuid::Uuid::from_u64_pair(0, name.flush_ts.get())
            ),
            Sealing::Undated(UndatedName::Hex) => {
                let times = [Ts::ZERO, name.min_begin_ts, name.min_ts, name.max_ts];
                format!(
                    "{META_DIR}{}.meta",
                    times.map(|ts| format!("{:016X}", ts.get())).join("-")
                )
            }
            _ => name.write(),
        };
        contents.set(&path, encode_metadata(&metadata));
        Some(path)
    }
}
