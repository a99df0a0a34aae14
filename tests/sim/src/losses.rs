//! What happens to archives behind our backs: objects get lost, truncated and mixed. Whenever a record that a
//! restore needs is gone, the proof has to say so; whenever nothing is, it has to hold.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pitr_archive::Archive;
use pitr_archive::Env;
use pitr_archive::coverage::{Completeness, Coverage, prove, prove_scope};
use pitr_archive::plan::{Window, plan_with_scope};
use pitr_format::chain::{ChainLink, ChainNote};
use pitr_format::meta::{decode_metadata, encode_metadata, file_groups};
use pitr_format::object_name::{META_DIR, MetaName, TRUNCATE_SAFEPOINT};
use pitr_format::record::RecordIter;
use pitr_format::slice::verify_slice;
use pitr_format::{Cf, Ts};
use pitr_storage::open_url;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::SimError;
use crate::oracle::{Objects, SLICE_LIMIT};
use crate::store::rows_of;
use crate::world::World;

/// Harmed copies of each archive.
const COPIES: u64 = 8;

/// What is done to an archive.
#[derive(Clone, Copy, Debug)]
enum Harm {
    /// One or a few metas are deleted.
    Metas(usize),
    /// One log object is deleted.
    Log,
    /// A life-cycle rule deletes everything that was written before a moment.
    Beginning,
    /// A replica lags: everything that was written after a moment is missing, but the checkpoints are there.
    End,
    /// The same, of one store.
    EndOfStore,
    /// Stock truncation up to a moment: no loss.
    Truncation,
    /// Truncation, and a meta is deleted.
    TruncationAndMeta,
    /// Some of the writers were of a version that knows no chain.
    OldWriters,
    /// Nothing.
    Nothing,
}

const HARMS: [Harm; 10] = [
    Harm::Metas(1),
    Harm::Metas(3),
    Harm::Log,
    Harm::Beginning,
    Harm::End,
    Harm::EndOfStore,
    Harm::Truncation,
    Harm::TruncationAndMeta,
    Harm::OldWriters,
    Harm::Nothing,
];

type Row = (Cf, Bytes);

/// The objects, and the records to which each meta leads.
struct Copy {
    objects: Objects,
    /// By the path of the log object.
    rows: BTreeMap<String, BTreeSet<Row>>,
}

/// Harms copies of the archive that a run leaves, and compares what the proof says with what is gone.
pub(crate) async fn check(world: &World) -> Result<(), SimError> {
    let mut rng = StdRng::seed_from_u64(world.seed);
    let rows = rows_by_log(&world.objects)?;
    let mut harms = vec![Harm::Nothing];
    harms.extend((1..COPIES).filter_map(|_| HARMS.choose(&mut rng)));
    for harm in harms {
        let mut copy = Copy {
            objects: world.objects.clone(),
            rows: rows.clone(),
        };
        let bound = random_ts(world, &mut rng);
        let last_metas = copy.last_metas();
        let truncated = copy.harm(harm, bound, &mut rng)?;
        // What a truncation takes from the last note of a store stands in the next, once that is written.
        let took_the_last = copy.last_metas() != last_metas;
        let until = match rng.random_bool(0.3) {
            true => random_ts(world, &mut rng).max(truncated),
            false => world.oracle.restorable(),
        };
        let coverage = copy.prove(until).await?;
        let lost = copy.first_lost(world, truncated, until)?;
        let is_noticed = coverage.completeness() == Completeness::Gaps;
        let may_be_noticed = match harm {
            Harm::Nothing | Harm::OldWriters => false,
            Harm::Truncation => took_the_last,
            _ => true,
        };
        if lost.is_some() && !is_noticed || is_noticed && !may_be_noticed {
            return Err(SimError::Violation(format!(
                "{harm:?} at {bound}, until {until}: lost {lost:?}, but the proof says {coverage:#?}\n{}",
                copy.notes()
            )));
        }
        let is_unknown = coverage.completeness() == Completeness::Unknown;
        if is_unknown && !matches!(harm, Harm::OldWriters) {
            let what = format!("{harm:?}: metas with a chain prove nothing: {coverage:#?}");
            return Err(SimError::Violation(what));
        }
        let snapshot = random_ts(world, &mut rng).max(truncated).min(until);
        if let Some(lost) = copy.first_lost_unnoticed(world, snapshot, until).await? {
            return Err(SimError::Violation(format!(
                "{harm:?} at {bound}: a restore from {snapshot} to {until} lacks {lost:?}, and has no gap\n{}",
                copy.notes()
            )));
        }
    }
    Ok(())
}

fn random_ts(world: &World, rng: &mut StdRng) -> Ts {
    let (start, end) = (world.start_ts.get(), world.oracle.restorable().get());
    Ts::new(rng.random_range(start..=end.max(start)))
}

impl Copy {
    /// Returns the truncate safepoint, or zero.
    fn harm(&mut self, harm: Harm, bound: Ts, rng: &mut StdRng) -> Result<Ts, SimError> {
        let flush_ts = |path: &str| MetaName::parse(path).map(|name| name.flush_ts);
        let is_before = |path: &str| flush_ts(path).is_ok_and(|ts| ts <= bound);
        match harm {
            Harm::Nothing => {}
            Harm::Metas(count) => {
                for _ in 0..count {
                    self.remove_one(META_DIR, rng);
                }
            }
            Harm::Log => self.remove_one("v1/2", rng),
            Harm::Beginning => {
                let logs = self.logs_of(is_before)?;
                self.objects
                    .retain(|path, _| !is_before(path) && !logs.contains(path));
            }
            Harm::End => self
                .objects
                .retain(|path, _| !path.starts_with(META_DIR) || is_before(path)),
            Harm::EndOfStore => {
                let store = rng.random_range(1..=crate::oracle::STORES);
                let is_of_store = |path: &str| {
                    MetaName::parse(path).is_ok_and(|name| name.store_id == Some(store))
                };
                self.objects
                    .retain(|path, _| !is_of_store(path) || is_before(path));
            }
            Harm::OldWriters => self.forget_chains(rng)?,
            Harm::Truncation | Harm::TruncationAndMeta => {
                self.truncate(bound)?;
                if matches!(harm, Harm::TruncationAndMeta) {
                    self.remove_one(META_DIR, rng);
                }
                return Ok(bound);
            }
        }
        Ok(Ts::ZERO)
    }

    /// The last meta of each store.
    fn last_metas(&self) -> BTreeMap<Option<u64>, String> {
        let metas = self.objects.keys();
        let named = metas.filter_map(|path| Some((MetaName::parse(path).ok()?.store_id, path)));
        named.map(|(store, path)| (store, path.clone())).collect()
    }

    /// What the metas say, for whoever looks into a seed.
    fn notes(&self) -> String {
        let metas = self
            .objects
            .iter()
            .filter(|(path, _)| path.starts_with(META_DIR));
        let lines = metas.map(|(path, bytes)| {
            let note = ChainNote::find(bytes).ok().flatten();
            let covered = note.map(|note| note.covered);
            format!("{path} {:?} {covered:?}", ChainLink::of(path))
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    fn remove_one(&mut self, prefix: &str, rng: &mut StdRng) {
        let found = self.objects.keys().filter(|path| path.starts_with(prefix));
        let found: Vec<_> = found.cloned().collect();
        if let Some(path) = found.choose(rng) {
            self.objects.remove(path);
        }
    }

    /// The log objects of the metas that `chosen` takes.
    fn logs_of(&self, chosen: impl Fn(&str) -> bool) -> Result<BTreeSet<String>, SimError> {
        let mut logs = BTreeSet::new();
        for (path, bytes) in self.objects.iter().filter(|(path, _)| chosen(path)) {
            let metadata = decode_metadata(bytes).map_err(|e| broken(path, &e))?;
            logs.extend(file_groups(metadata).into_iter().map(|group| group.path));
        }
        Ok(logs)
    }

    /// Takes the chain out of the metas of some writers.
    fn forget_chains(&mut self, rng: &mut StdRng) -> Result<(), SimError> {
        let links = self.objects.keys().filter_map(|path| ChainLink::of(path));
        let writers: BTreeSet<_> = links.map(|link| link.writer).collect();
        let old: BTreeSet<_> = writers
            .into_iter()
            .filter(|_| rng.random_bool(0.5))
            .collect();
        let metas: Vec<_> = self
            .objects
            .keys()
            .filter_map(|path| Some((ChainLink::of(path)?, path.clone())))
            .collect();
        for (link, path) in metas {
            let bytes = self.objects.remove(&path).unwrap_or_default();
            let mut metadata = decode_metadata(&bytes).map_err(|e| broken(&path, &e))?;
            let entry = metadata.files.pop().unwrap_or_default();
            let plain = encode_metadata(&metadata);
            if old.contains(&link.writer) {
                let name = MetaName::parse(&path).map_err(|e| broken(&path, &e))?;
                self.objects.insert(name.write(), plain);
            } else if let Some(mut note) = ChainNote::find(&bytes).map_err(|e| broken(&path, &e))? {
                // Nobody inherits from them.
                note.inherited
                    .retain(|note| !old.contains(&note.link.writer));
                self.objects
                    .insert(path, note.append_to(&plain, &entry.path));
            }
        }
        Ok(())
    }

    /// What `br log truncate` does (pingcap/tidb `br/pkg/stream/stream_metas.go`).
    fn truncate(&mut self, until: Ts) -> Result<(), SimError> {
        let metas = self.objects.range(META_DIR.to_owned()..);
        let metas = metas.take_while(|(path, _)| path.starts_with(META_DIR));
        let mut decoded = BTreeMap::new();
        for (path, bytes) in metas {
            let metadata = decode_metadata(bytes).map_err(|e| broken(path, &e))?;
            decoded.insert(path.clone(), metadata);
        }
        let later = decoded.values().filter(|meta| meta.max_ts >= until.get());
        let slices = later.flat_map(|meta| &meta.file_groups);
        let slices = slices.flat_map(|group| &group.data_files_info);
        let writes = slices.filter(|info| info.cf == "write" && info.max_ts >= until.get());
        let begun = writes.map(|info| info.min_begin_ts_in_default_cf);
        let shift = begun.chain([until.get()]).min().unwrap_or_default();
        for (path, mut metadata) in decoded {
            let (gone, left): (Vec<_>, Vec<_>) = std::mem::take(&mut metadata.file_groups)
                .into_iter()
                .partition(|group| group.max_ts < shift);
            if gone.is_empty() {
                continue;
            }
            let is_gone = |path: &String| gone.iter().any(|group| group.path == *path);
            metadata.files.retain(|entry| !is_gone(&entry.path));
            self.objects.retain(|path, _| !is_gone(path));
            metadata.min_ts = left
                .iter()
                .map(|group| group.min_ts)
                .min()
                .unwrap_or_default();
            metadata.max_ts = left
                .iter()
                .map(|group| group.max_ts)
                .max()
                .unwrap_or_default();
            metadata.file_groups = left;
            match metadata.file_groups.is_empty() && metadata.files.is_empty() {
                true => self.objects.remove(&path),
                false => self.objects.insert(path, encode_metadata(&metadata)),
            };
        }
        let safepoint = Bytes::from(until.get().to_string());
        self.objects
            .insert(TRUNCATE_SAFEPOINT.to_owned(), safepoint);
        Ok(())
    }

    async fn open(&self) -> Result<Archive, SimError> {
        let storage = open_url("memory://").map_err(failed)?;
        for (path, bytes) in &self.objects {
            let written = storage.put(path, bytes.clone().into()).await;
            written.map_err(failed)?;
        }
        Archive::open(storage, Env::default()).await.map_err(failed)
    }

    async fn prove(&self, until: Ts) -> Result<Coverage, SimError> {
        prove(&self.open().await?, until, None)
            .await
            .map_err(failed)
    }

    /// A record that a restore from a snapshot needs and does not read, although its proof finds no gap.
    async fn first_lost_unnoticed(
        &self,
        world: &World,
        snapshot: Ts,
        until: Ts,
    ) -> Result<Option<Row>, SimError> {
        let archive = self.open().await?;
        if archive.info.log_max < Some(until) {
            return Ok(None);
        }
        let window = Window {
            start: Some(snapshot),
            restored: until,
            ranges: Vec::new(),
            log_only: true,
        };
        let (plan, scope) = plan_with_scope(&archive, &window, None)
            .await
            .map_err(failed)?;
        let coverage = prove_scope(&archive, &scope, None).await.map_err(failed)?;
        let holes = coverage.holes.iter().map(|hole| hole.to);
        if holes
            .chain(coverage.damage_times.iter().map(|(_, to)| *to))
            .any(|to| snapshot < to)
        {
            return Ok(None);
        }
        let logs = plan.reads.iter().map(|read| read.object).collect();
        Ok(self.first_missing(&logs, world, snapshot, until))
    }

    /// A record of the window to which no meta leads any more.
    fn first_lost(&self, world: &World, truncated: Ts, until: Ts) -> Result<Option<Row>, SimError> {
        let logs = self.logs_of(|path| path.starts_with(META_DIR))?;
        Ok(self.first_missing(&logs, world, truncated, until))
    }

    /// A record of the window that is in none of these log objects.
    fn first_missing(
        &self,
        logs: &BTreeSet<String>,
        world: &World,
        truncated: Ts,
        until: Ts,
    ) -> Option<Row> {
        let there = logs.iter().filter(|path| self.objects.contains_key(*path));
        let there: Vec<_> = there.filter_map(|path| self.rows.get(path)).collect();
        let decided = world.oracle.decided.iter();
        let window = decided.filter(|((_, ts), _)| truncated < *ts && *ts <= until);
        let mut needed = window.flat_map(|((key, ts), version)| {
            // A restore misses a value by itself: nothing else could tell one that is older than the truncation.
            let with_value = version.start_ts > truncated;
            rows_of(key, *ts, version, with_value)
        });
        let lost = needed.find(|row| {
            let row = (row.cf, row.key.clone());
            !there.iter().any(|rows| rows.contains(&row))
        });
        lost.map(|row| (row.cf, row.key))
    }
}

fn rows_by_log(objects: &Objects) -> Result<BTreeMap<String, BTreeSet<Row>>, SimError> {
    let mut rows = BTreeMap::<String, BTreeSet<Row>>::new();
    for (path, bytes) in objects
        .iter()
        .filter(|(path, _)| path.starts_with(META_DIR))
    {
        let metadata = decode_metadata(bytes).map_err(|e| broken(path, &e))?;
        for group in file_groups(metadata) {
            let body = objects.get(&group.path).cloned().unwrap_or_default();
            let found = rows.entry(group.path).or_default();
            for info in group.data_files_info {
                let from = info.range_offset as usize;
                let stored = body.get(from..from + info.range_length as usize);
                let plain = verify_slice(&info, stored.unwrap_or_default(), SLICE_LIMIT);
                let plain = plain.map_err(|e| broken(path, &e))?;
                let cf = Cf::parse(&info.cf).unwrap_or(Cf::Write);
                let records = RecordIter::new(&plain).flatten();
                found.extend(records.map(|(key, _)| (cf, Bytes::copy_from_slice(key))));
            }
        }
    }
    Ok(rows)
}

fn broken(path: &str, error: &dyn std::error::Error) -> SimError {
    SimError::Violation(format!("{path}: {error}"))
}

fn failed(error: impl ToString) -> SimError {
    SimError::Violation(format!("the proof failed: {}", error.to_string()))
}
