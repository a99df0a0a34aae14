//! Refuses to restore only some keys of TiDB or JuiceFS. They cache their keys, and have counters and files that must agree with them.

use pitr_catalog::base::has_all;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::{RawRange, tidb_keys};
use pitr_notation::ranges;
use pitr_queries::key_reader::KeyReader;
use pitr_queries::{Access, Options};
use pitr_reader::{KeySelection, LogSource};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs;
use pitr_volume::ranges::{setting_key, volume_of};

/// Fails if the keys are of TiDB, or a part of a volume, at the point in time of `source`.
pub async fn refuse_in_archive(
    source: &LogSource,
    keys: &[RawRange],
    options: &Options,
) -> Result<(), Failure> {
    let has_key = async |key: &[u8]| {
        if !has_all(source.timeline.ranges(), &[ranges::of_key(key)]) {
            return Ok(false);
        }
        let mut source = source.clone();
        source.keys = KeySelection::key(key);
        let options = options.clone().with_access(Access::Lookups);
        let reader = Box::pin(KeyReader::open(source, options)).await?;
        Ok::<_, Failure>(reader.get(key).await?.is_some())
    };
    if may_be_of_tidb(keys) && has_key(&tidb_keys::schema_version()).await? {
        return Err(refusal_of_tidb());
    }
    for volume in volumes_at_bounds(keys) {
        if ranges::overlap(keys, &juicefs::range_of(volume))
            && has_key(&setting_key(volume)).await?
        {
            return Err(refusal_of_volume(volume));
        }
    }
    Ok(())
}

/// Fails if TiDB or a volume has any of these keys now.
pub(crate) async fn refuse_in_cluster(cluster: &Cluster, keys: &[RawRange]) -> Result<(), Failure> {
    if may_be_of_tidb(keys) && cluster.kv().tidb_schema().await?.is_some() {
        return Err(refusal_of_tidb());
    }

    let mut searched: Vec<_> = volumes_at_bounds(keys).map(juicefs::range_of).collect();
    searched.extend_from_slice(keys);
    let volumes = juicefs::volumes(cluster, &searched, cluster.now().await?).await?;
    let is_selected = |volume: &&String| ranges::overlap(keys, &juicefs::range_of(volume));
    match volumes.iter().find(is_selected) {
        Some(volume) => Err(refusal_of_volume(volume)),
        None => Ok(()),
    }
}

fn may_be_of_tidb(keys: &[RawRange]) -> bool {
    let metadata = ranges::prefix_range(b"m");
    ranges::overlap(keys, &tidb_keys::all_tables()) || ranges::overlap(keys, &metadata)
}

/// A range may have a part of such a volume, without its settings.
fn volumes_at_bounds(keys: &[RawRange]) -> impl Iterator<Item = &str> {
    let bounds = keys.iter().flat_map(|(start, end)| [start, end]);
    bounds.filter_map(|key| volume_of(key))
}

fn refusal_of_tidb() -> Failure {
    let what = "the range has keys of TiDB, whose rows, indexes and schema must stay consistent";
    Failure::new(Code::BadRange, what).action(advice![
        "undo changed rows with ",
        command!["tables undo", "DB.TABLE --since TIME", Archive],
        ", get a table with ",
        command!["tables export", "DB.TABLE --to DIR", Archive],
        ", or restore all keys into a new cluster"
    ])
}

pub(crate) fn refusal_of_volume(volume: &str) -> Failure {
    let what = format!(
        "the range has keys of the JuiceFS volume {volume:?}, which must agree with its clients and its bucket"
    );
    Failure::new(Code::BadRange, what).action(advice![
        "leave its keys out of the range. Undo changed files with ",
        command!["volumes undo", "PATH --since TIME", Archive],
        ", or restore the whole volume with `--volume`"
    ])
}
