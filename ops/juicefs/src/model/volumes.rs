//! Finds the JuiceFS volumes of an archive.

use pitr_failure::{Code, Failure};
use pitr_format::{EncodedRange, Ts};
use pitr_queries::{Access, Options, PastData};
use pitr_reader::LogSource;
use pitr_restore_worker::restore::Versions;
use pitr_volume::ranges::{range_of, volume_of};

use super::tree::Tree;

/// The volumes that have keys in the ranges at a point in time, by the paths in their metadata URLs. It reads the first keys of each
/// volume, and all keys of other applications.
pub async fn find(
    data: &PastData,
    ranges: Vec<EncodedRange>,
    at: Ts,
) -> Result<Vec<String>, Failure> {
    let (mut scan, mut found) = (data.scan_written(ranges, at), Vec::new());
    let mut previous = None;
    while let Some(entries) = scan.next().await? {
        for volume in entries.iter().filter_map(|entry| volume_of(&entry.key)) {
            if previous.as_deref() == Some(volume) {
                continue;
            }
            previous = Some(volume.to_owned());
            if Tree::new(data, volume, at).exists().await? {
                found.push(volume.to_owned());
                scan.skip_to(&range_of(volume).1);
            }
        }
    }
    found.sort();
    found.dedup();
    Ok(found)
}

/// Adds the way around a gap that a read of all volumes has met: it may concern another volume, such as a restored copy.
pub fn advise_on_gap(failure: Failure) -> Failure {
    if failure.code != Code::ArchiveIncomplete {
        return failure;
    }
    let action = format!(
        "add `--volume NAME`, so that gaps in other keys do not matter. Otherwise: {}",
        failure.action
    );
    failure.action(action)
}

/// Returns the volume of an archive that has exactly one.
pub async fn only(source: LogSource, options: &Options) -> Result<String, Failure> {
    let data = PastData::open(
        source,
        Versions::Newest,
        options.clone().with_access(Access::Lookups),
    )
    .await
    .map_err(advise_on_gap)?;
    let finding = find(&data, vec![EncodedRange::ALL], data.plan().restored);
    let mut found = data.while_read(finding).await?;
    let failure = match found.len() {
        1 => return Ok(found.remove(0)),
        0 => Failure::new(
            Code::VolumeNotInArchive,
            "the archive has no JuiceFS volume",
        )
        .action("specify the archive that contains the volume"),
        _ => Failure::new(
            Code::BadArguments,
            format!("the archive has several volumes: {found:?}"),
        )
        .action("select one with `--volume`"),
    };
    Err(failure.at(&data.plan().slices.uri))
}
