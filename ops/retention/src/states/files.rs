//! Writes the files of a state, and shares those of another state that have the same records.
//!
//! The log between two states is gone, so their content is compared, in a first pass that uploads nothing. Equal values are not enough: a
//! file of a later state may have them under commit timestamps that a reader of this one does not see.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_catalog::summary;
use pitr_failure::{Code, Failure};
use pitr_format::EncodedRange;
use pitr_format::cipher::DataKey;
use pitr_format::digest::{RecordDigest, ScanDigest};
use pitr_format::object_name::snapshot_file;
use pitr_proto::backup::File;
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::Progress;
use pitr_restore_worker::reader::PartitionReader;
use pitr_restore_worker::restore::{KnownFiles, RestoreOptions, unsummarized};
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::sst::rocks::RocksSstFactory;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_snapshots::derived_snapshot::new_files::SnapshotFolder;
use pitr_snapshots::derived_snapshot::short_bounds;

/// One changed key costs a whole group of files, so a state has at least this many, within the following bounds.
const GROUPS: u64 = 256;
/// Bytes of keys and values in a group.
const MIN_GROUP_BYTES: u64 = 64 << 10;
const MAX_GROUP_BYTES: u64 = 32 << 20;

/// The files of another state.
pub(super) struct Shareable<'a> {
    pub folder: &'a str,
    pub files: &'a [File],
    /// What was just read from them. It lacks the damaged ones.
    pub contents: &'a KnownFiles,
}

/// The result of [`write()`].
pub(super) struct StateFiles {
    /// In the order of their keys.
    pub files: Vec<File>,
    /// The size of those that are not shared.
    pub new_bytes: u64,
    /// What a reader sees.
    pub shown: ScanDigest,
    pub summary: KnownFiles,
}

/// Writes the records of `plan` to `folder`, and proves that the resulting files show the same.
pub(super) async fn write(
    plan: &CheckedState,
    folder: &str,
    key: Option<DataKey>,
    other: Shareable<'_>,
    temp_dir: &Path,
    progress: Arc<Progress>,
) -> Result<StateFiles, Failure> {
    let options = plan.worker_options(temp_dir.to_owned());
    let groups = Group::of(other.files);
    let comparison = Arc::new(Comparison {
        records: Mutex::new(vec![RecordDigest::default(); groups.len()]),
        groups,
    });
    let add_partition = {
        let comparison = comparison.clone();
        move |reader: &mut PartitionReader<'_>| {
            comparison.add(reader);
            Ok(())
        }
    };
    let writing = Writing {
        needs_scan_digest: false,
        ..Writing::default()
    };
    // Also without files to share: it yields the size, and `plan` observes the volumes only through a progress of its own.
    let comparing = plan.read(add_partition, writing, options.clone(), Arc::default());
    let data_bytes = comparing.await?.report.written_bytes;
    let (shared, mut shown) = comparison.unchanged(other.contents);

    // Changes tend to stay within the regions of the cluster, which the files of its snapshot follow.
    let regions = Group::of(plan.base.as_ref().map_or(&[][..], |base| &base.files[..]));
    let target = NewFiles {
        bounds: Bounds::of(shared.iter().chain(&regions)),
        shared,
        folder: SnapshotFolder::new(plan, folder, key),
    };
    let writing = Writing {
        region_bytes: Some(options.batch_bytes),
        ..Writing::default()
    };
    let options = RestoreOptions {
        sst: Arc::new(RocksSstFactory::for_storage()),
        // One file for each column family: BR finds the two by their names.
        sst_bytes: u64::MAX,
        batch_bytes: (data_bytes / GROUPS).clamp(MIN_GROUP_BYTES, MAX_GROUP_BYTES),
        ..options
    };
    let outcome = plan.write_to(&target, writing, options, progress).await?;

    let written = target.folder.written.into_inner();
    shown.merge(&written.visible);
    if shown != outcome.report.expected_scan {
        let what = "the files of the long-term state differ from the data in the archive";
        return Err(Failure::new(Code::TargetDiffers, what).at(folder));
    }

    let mut files = written.files;
    if target.folder.key.is_some() {
        let shared_files = target.shared.iter().flat_map(|group| &group.files);
        let limits = shared_files.flat_map(|file| [&file.start_key, &file.end_key]);
        short_bounds::shorten(&mut files, limits.cloned());
    }
    let new_bytes = files.iter().map(|file| file.size).sum();
    let shared_files = target.shared.into_iter().flat_map(|group| group.files);
    files.extend(shared_files.map(|file| File {
        name: format!("/{}", snapshot_file(other.folder, &file.name)),
        end_version: plan.restored.get(),
        ..file
    }));
    files.sort_by(|a, b| (&a.start_key, &a.cf).cmp(&(&b.start_key, &b.cf)));
    let summary = target.folder.known;
    summary.adopt(other.contents, &files);
    Ok(StateFiles {
        files,
        new_bytes,
        shown,
        summary,
    })
}

/// The files of one range of keys, one for each column family.
#[derive(Clone)]
struct Group {
    keys: EncodedRange,
    files: Vec<File>,
}

impl Group {
    /// In the order of their keys.
    fn of(files: &[File]) -> Vec<Group> {
        let group = |files: Vec<File>| {
            let first = files.first()?;
            let bounds = (first.start_key.clone(), first.end_key.clone());
            let keys = EncodedRange::of_user_keys(&[bounds]).pop()?;
            Some(Group { keys, files })
        };
        let groups = unsummarized(files, &summary::empty());
        groups.into_iter().filter_map(group).collect()
    }

    /// Returns the position of the group that has an encoded key.
    fn find(groups: &[Group], key: &[u8]) -> Option<usize> {
        let after = groups.partition_point(|group| group.keys.begins_by(key));
        let position = after.checked_sub(1)?;
        groups[position].keys.contains(key).then_some(position)
    }
}

/// The encoded keys at which files are cut, in ascending order.
struct Bounds(Vec<Bytes>);

impl Bounds {
    fn of<'a>(groups: impl IntoIterator<Item = &'a Group>) -> Self {
        let mut bounds: Vec<_> = groups
            .into_iter()
            .flat_map(|group| [group.keys.start.clone(), group.keys.end.clone()])
            .collect();
        bounds.sort();
        bounds.dedup();
        Bounds(bounds)
    }

    fn divide(&self, range: &EncodedRange) -> Vec<TargetRegion> {
        let first = self.0.partition_point(|bound| *bound <= range.start);
        let inside = self.0[first..].iter().take_while(|it| range.contains(it));
        let mut start = range.start.clone();
        let region = |end: &Bytes| TargetRegion {
            range: EncodedRange::new(std::mem::replace(&mut start, end.clone()), end.clone()),
            handle: Arc::new(()),
        };
        inside.chain([&range.end]).map(region).collect()
    }
}

/// The first pass, which adds up the records that lie within each group of the other state.
struct Comparison {
    groups: Vec<Group>,
    records: Mutex<Vec<RecordDigest>>,
}

impl Comparison {
    fn add(&self, reader: &mut PartitionReader<'_>) {
        let mut sums = BTreeMap::<_, RecordDigest>::new();
        while let Some(version) = reader.next_version() {
            if let Some(position) = Group::find(&self.groups, version.encoded_key) {
                sums.entry(position).or_default().merge(&version.records);
            }
        }
        let mut records = self.records.lock();
        for (position, sum) in sums {
            records[position].merge(&sum);
        }
    }

    /// Returns the groups that have exactly those records, and what a reader sees in them.
    fn unchanged(&self, contents: &KnownFiles) -> (Vec<Group>, ScanDigest) {
        let (mut unchanged, mut shown) = (Vec::new(), ScanDigest::default());
        for (group, records) in self.groups.iter().zip(self.records.lock().iter()) {
            let Some(visible) = contents.visible(&group.files) else {
                continue;
            };
            let needed = KnownFiles::default();
            needed.add_written(&group.files, *records, visible);
            if !needed.is_empty() && !needed.contradicts(contents) {
                shown.merge(&visible);
                unchanged.push(group.clone());
            }
        }
        (unchanged, shown)
    }
}

/// The target of the second pass. It uploads what the shared groups do not have.
struct NewFiles {
    bounds: Bounds,
    shared: Vec<Group>,
    folder: SnapshotFolder,
}

#[async_trait]
impl Target for NewFiles {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(self.bounds.divide(range))
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        // No batch crosses the bounds of a group.
        match ssts
            .first()
            .and_then(|sst| Group::find(&self.shared, &sst.first))
        {
            Some(_) => Ok(()),
            None => self.folder.ingest(region, ssts).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::key::{EncodedKey, data_key};
    use pitr_format::sha256::Sha256;
    use pitr_format::write_cf::WriteRecord;
    use pitr_format::{Cf, Ts};
    use pitr_restore_worker::Env;
    use pitr_restore_worker::base::Base;
    use pitr_restore_worker::restore::sum_up;
    use pitr_restore_worker::sst::{SstFactory, Tables};
    use pitr_storage::SharedStorage;

    use super::*;
    use crate::fixture;

    /// A key, its commit timestamp and its value.
    type Put = (&'static str, u64, &'static str);

    /// Writes a file of one region, as a snapshot of the cluster has it.
    async fn region_file(storage: &SharedStorage, (key, committed, value): Put) -> File {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("write.sst");
        {
            let versioned = EncodedKey::encode(key.as_bytes()).at(Ts::new(committed));
            let record = WriteRecord::put(Ts::new(committed - 1), Some(value.into()));
            let factory = RocksSstFactory::for_storage();
            let mut builder = factory.create(&path).unwrap();
            let key = data_key(versioned.as_bytes());
            builder.put(&key, &record.to_bytes()).unwrap();
            builder.finish().unwrap();
        }
        let content = std::fs::read(&path).unwrap();
        let sums = {
            let table = Tables::rocks().reader.open(&path, &dir.path().join("open"));
            sum_up(table.unwrap().as_ref(), Cf::Write).unwrap()
        };

        let file = File {
            name: format!("{key}_write.sst"),
            sha256: Sha256::digest(&content).to_vec().into(),
            start_key: key.into(),
            end_key: format!("{key}~").into(),
            crc64xor: sums.crc64xor,
            total_kvs: sums.values,
            total_bytes: sums.bytes,
            cf: Cf::Write.as_str().to_owned(),
            size: content.len() as u64,
            ..File::default()
        };
        storage.put(&file.name, content.into()).await.unwrap();
        file
    }

    async fn write_state(puts: &[Put], folder: &str, other: Shareable<'_>) -> StateFiles {
        let (storage, mut files) = (fixture::storage(), Vec::new());
        for put in puts {
            files.push(region_file(&storage, *put).await);
        }
        let snapshot = Base {
            storage,
            folder: String::new(),
            cluster_id: 7,
            ts: Ts::new(100),
            files,
            ranges: Vec::new(),
            tables: Tables::rocks(),
            decrypt: None,
        };
        let plan = CheckedState::of_snapshot(snapshot, Env::default()).await;
        let (plan, dir) = (plan.unwrap(), tempfile::tempdir().unwrap());
        let writing = write(&plan, folder, None, other, dir.path(), Arc::default());
        Box::pin(writing).await.unwrap()
    }

    /// The first key of each file, and whether it is shared.
    fn sharing(state: &StateFiles) -> Vec<(&str, bool)> {
        let files = state.files.iter();
        files
            .map(|file| {
                let key = std::str::from_utf8(&file.start_key).unwrap();
                (key, file.name.starts_with("/first/"))
            })
            .collect()
    }

    #[tokio::test]
    async fn only_intact_files_with_the_same_versions_are_shared() {
        let unread = KnownFiles::default();
        let nothing = Shareable {
            folder: "",
            files: &[],
            contents: &unread,
        };
        let puts = [("a", 9, "1"), ("b", 9, "1"), ("c", 9, "1"), ("d", 9, "1")];
        let first = write_state(&puts, "first/", nothing).await;
        let of_first = |contents| Shareable {
            folder: "first/",
            files: &first.files,
            contents,
        };

        // `b` has another value, `c` the same value from another commit, and `d` is deleted.
        let puts = [
            ("a", 9, "1"),
            ("b", 20, "2"),
            ("c", 20, "1"),
            ("e", 20, "1"),
        ];
        let second = write_state(&puts, "second/", of_first(&first.summary)).await;
        let expected = [("a", true), ("b", false), ("c", false), ("e", false)];
        assert_eq!(sharing(&second), expected);
        assert_eq!(second.summary.visible(&second.files), Some(second.shown));

        let alone = write_state(&puts, "third/", of_first(&unread)).await;
        assert_eq!(sharing(&alone), expected.map(|(key, _)| (key, false)));
        assert_eq!(alone.shown, second.shown);
    }

    #[test]
    fn a_range_is_divided_only_at_bounds_inside_it() {
        let bounds = Bounds(["", "b", "d"].map(Bytes::from).to_vec());
        let ends = |start: &'static str, end: &'static str| -> Vec<Bytes> {
            let regions = bounds.divide(&EncodedRange::new(start, end));
            regions.into_iter().map(|it| it.range.end).collect()
        };
        assert_eq!(ends("", ""), ["b", "d", ""]);
        assert_eq!(ends("b", "d"), ["d"]);
        assert_eq!(ends("c", "e"), ["d", "e"]);
    }
}
