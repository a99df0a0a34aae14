//! Totals of an archive from its metas and one listing. No log file is read: what can be seen from outside (missing,
//! shorter than its metas say) is told, the rest is for [`crate::verify`]. Memory is that of the listing and of the
//! groups.

use std::collections::{BTreeMap, BTreeSet};

use pitr_env::Env;
use pitr_format::{Cf, Ts};
use pitr_proto::backup::DataFileInfo;
use pitr_storage::{ObjectInfo, SharedStorage, StorageError};

use super::findings::walk;
use super::objects::read_name;
use super::span::Span;
use crate::damage::Damage;
use crate::layout;
use crate::open::MetaContent;
use crate::slices::Slice;

/// Objects of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "json", derive(serde::Serialize, schemars::JsonSchema))]
pub struct Objects {
    /// How many.
    pub count: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// Number and size of slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "json", derive(serde::Serialize, schemars::JsonSchema))]
pub struct Amount {
    /// Slices.
    pub slices: u64,
    /// Records.
    pub records: u64,
    /// Bytes as stored.
    pub stored_bytes: u64,
    /// Bytes when decompressed.
    pub plain_bytes: u64,
}

/// What an archive has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Metas, and their bytes.
    pub metas: Objects,
    /// Log files, and their bytes.
    pub logs: Objects,
    /// Log files that no meta names; no fault.
    pub unreferenced: Objects,
    /// All slices together.
    pub total: Amount,
    /// By store.
    pub stores: BTreeMap<i64, Amount>,
    /// By region.
    pub regions: BTreeMap<i64, Amount>,
    /// By table of TiDB (0: none).
    pub tables: BTreeMap<i64, Amount>,
    /// In `default`.
    pub default_cf: Amount,
    /// In `write`.
    pub write_cf: Amount,
    /// From the oldest to the newest record; `None` without records.
    pub span: Option<Span>,
    /// What is damaged, by object.
    pub problems: Vec<Damage>,
}

/// Sums everything up; `read` is told of each meta.
pub async fn totals(
    storage: &SharedStorage,
    env: &Env,
    mut read: impl FnMut(),
) -> Result<Totals, StorageError> {
    let mut tally = Tally::default();
    let mut metas = Vec::new();
    for object in storage.list("v1/").await? {
        match read_name(&object.path).object_type {
            Some(layout::META) => {
                tally.totals.metas.add(object.size);
                metas.push(object.path);
            }
            Some(layout::LOG | layout::SCHEMA_LOG) => {
                tally.totals.logs.add(object.size);
                tally.listed.push(Listed {
                    object,
                    referenced: false,
                    cut: false,
                });
            }
            _ => {}
        }
    }
    let mut walk = walk(storage, env, metas);
    while let Some(meta) = walk.next().await? {
        read();
        match meta.content {
            Ok(content) => tally.add(&content),
            Err(damage) => tally.totals.problems.push(damage),
        }
    }
    Ok(tally.finish())
}

/// A log file of the listing and what the metas said about it so far.
#[derive(Debug)]
struct Listed {
    object: ObjectInfo,
    referenced: bool,
    cut: bool,
}

/// The sums while metas go by.
#[derive(Debug, Default)]
struct Tally {
    totals: Totals,
    /// Log files by name.
    listed: Vec<Listed>,
    missing: BTreeSet<String>,
}

impl Tally {
    fn add(&mut self, meta: &MetaContent) {
        for slice in &meta.slices {
            let (info, totals) = (&slice.info, &mut self.totals);
            totals.total.add(info);
            totals.stores.entry(meta.store_id).or_default().add(info);
            totals.regions.entry(info.region_id).or_default().add(info);
            totals.tables.entry(info.table_id).or_default().add(info);
            match slice.cf {
                Cf::Default => totals.default_cf.add(info),
                Cf::Write => totals.write_cf.add(info),
            }
            let (min, max) = (Ts::new(info.min_ts), Ts::new(info.max_ts));
            let span = totals.span.unwrap_or(Span { from: min, to: max });
            totals.span = Some(Span {
                from: span.from.min(min),
                to: span.to.max(max),
            });
            self.look_at_log(slice);
        }
    }

    fn look_at_log(&mut self, slice: &Slice) {
        let found = self
            .listed
            .binary_search_by(|listed| listed.object.path.cmp(&slice.object));
        match found.ok().and_then(|at| self.listed.get_mut(at)) {
            Some(listed) => {
                listed.referenced = true;
                let end = slice
                    .info
                    .range_offset
                    .saturating_add(slice.info.range_length);
                listed.cut |= end > listed.object.size;
            }
            None => {
                self.missing.insert(slice.object.clone());
            }
        }
    }

    fn finish(self) -> Totals {
        let mut totals = self.totals;
        for listed in &self.listed {
            if !listed.referenced {
                totals.unreferenced.add(listed.object.size);
            }
            if listed.cut {
                let what = "the object ends before a slice that its meta names";
                let damage = Damage::new(&listed.object.path, what);
                totals.problems.push(damage);
            }
        }
        let missing = self.missing.iter();
        let missing = missing.map(|object| Damage::new(object, "the object is missing"));
        totals.problems.extend(missing);
        totals.problems.sort();
        totals
    }
}

impl Objects {
    fn add(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

impl Amount {
    /// Numbers from outside: a sum that does not fit is only shown.
    fn add(&mut self, info: &DataFileInfo) {
        self.slices += 1;
        let records = u64::try_from(info.number_of_entries).unwrap_or(0);
        self.records = self.records.saturating_add(records);
        self.stored_bytes = self.stored_bytes.saturating_add(info.range_length);
        self.plain_bytes = self.plain_bytes.saturating_add(info.length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice(object: &str, region_id: i64, range_length: u64) -> Slice {
        Slice {
            object: object.to_owned(),
            cf: Cf::Write,
            info: DataFileInfo {
                region_id,
                range_length,
                length: 3 * range_length,
                number_of_entries: 7,
                min_ts: 5,
                max_ts: 9,
                ..DataFileInfo::default()
            },
        }
    }

    fn tally(sizes: &[(&str, u64)], slices: Vec<Slice>) -> Totals {
        let mut tally = Tally::default();
        for (path, size) in sizes {
            let path = (*path).to_owned();
            tally.listed.push(Listed {
                object: ObjectInfo { path, size: *size },
                referenced: false,
                cut: false,
            });
        }
        tally.add(&MetaContent {
            store_id: 4,
            min_ts: Ts::new(5),
            max_ts: Ts::new(9),
            slices,
        });
        tally.finish()
    }

    #[test]
    fn sums_are_made_by_store_region_and_column_family() {
        let tally = tally(&[("a", 30)], vec![slice("a", 1, 10), slice("a", 2, 20)]);
        assert_eq!(tally.total.records, 14);
        assert_eq!(tally.total.plain_bytes, 90);
        assert_eq!(tally.write_cf, tally.total);
        assert_eq!(tally.default_cf, Amount::default());
        assert_eq!(tally.stores[&4], tally.total);
        assert_eq!(tally.regions[&2].stored_bytes, 20);
        let (from, to) = (Ts::new(5), Ts::new(9));
        assert_eq!(tally.span, Some(Span { from, to }));
        assert!(tally.problems.is_empty());
    }

    #[test]
    fn missing_and_cut_log_files_are_problems_and_unreferenced_ones_are_not() {
        let sizes = [("a", 9), ("c", 50)];
        let tally = tally(
            &sizes,
            vec![slice("a", 1, 10), slice("b", 1, 10), slice("b", 1, 9)],
        );
        let objects: Vec<_> = tally.problems.iter().map(|p| p.object.as_str()).collect();
        assert_eq!(objects, ["a", "b"]);
        let unreferenced = Objects {
            count: 1,
            bytes: 50,
        };
        assert_eq!(tally.unreferenced, unreferenced);
    }

    #[test]
    fn absurd_numbers_of_a_meta_do_not_overflow() {
        let tally = tally(
            &[],
            vec![slice("a", 1, u64::MAX / 3), slice("a", 1, u64::MAX / 3)],
        );
        assert_eq!(tally.total.plain_bytes, u64::MAX);
    }
}
