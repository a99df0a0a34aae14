//! Hides contents again that [`undelete`](super::undelete) showed, apart from what a volume uses.
//!
//! Usually no live volume uses them. It does if objects were deleted that it needed, or if a restored volume took the place of the old one.
//! Therefore the metadata of the live volume is read first, and that of all others in the cluster.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use pitr_failure::{Code, Failure};
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs;
use pitr_volume::slices::Block;

use super::bucket::Bucket;
use super::{records, trial};
use crate::model::objects::slices_of;

/// Objects that are hidden at a time.
const AT_ONCE: usize = 32;
/// Objects for which the metadata is read once.
const MAX_OBJECTS: usize = 1_000_000;

/// What was hidden.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HiddenAgain {
    /// Objects.
    pub objects: u64,
    /// Objects that stay, because a volume uses them.
    pub used: u64,
    /// The bucket, without credentials.
    pub bucket: String,
}

/// Hides what was shown of a volume for this copy; if there is none, for `view` and by recoveries that did not end. `url`: of the bucket, if the settings of the volume do not say
/// where it is.
pub async fn hide(
    cluster: &Cluster,
    volume: &str,
    copy: Option<&str>,
    url: Option<&str>,
    clouds: &CloudAccess,
) -> Result<HiddenAgain, Failure> {
    let now = cluster.now().await?;
    let Some(setting) = juicefs::setting_value(cluster, volume, now).await? else {
        let what = format!("the cluster has no JuiceFS volume {volume:?}");
        return Err(Failure::new(Code::UnknownBucket, what).action(
            "specify the volume whose contents were undeleted, by the path in its metadata URL",
        ));
    };
    let bucket = Bucket::open(&setting, url, clouds)?;
    let readers =
        |other: Option<&str>| other == copy || copy.is_none() && records::is_of_recovery(other);
    hide_unused(&bucket, copy, &readers, async |asked| {
        used_slices(cluster, volume, asked).await
    })
    .await
}

/// The same for the records of `readers`. What stays is recorded for `copy`. `used_among` returns those of some slices that have to stay.
pub(crate) async fn hide_unused(
    bucket: &Bucket,
    copy: Option<&str>,
    readers: records::Readers<'_>,
    used_among: impl AsyncFn(&BTreeSet<u64>) -> Result<BTreeSet<u64>, Failure>,
) -> Result<HiddenAgain, Failure> {
    let mut hidden = HiddenAgain {
        bucket: bucket.uri(),
        ..HiddenAgain::default()
    };
    let (mut objects, mut done) = (BTreeSet::new(), Vec::new());
    let mut paths = records::list(bucket).await?.into_iter().peekable();
    while let Some(path) = paths.next() {
        if let Some(found) = records::read(bucket, &path, readers).await? {
            objects.extend(found);
            done.push(path);
        }
        if objects.is_empty() || objects.len() < MAX_OBJECTS && paths.peek().is_some() {
            continue;
        }
        if hidden.objects == 0 && !trial::can_undelete(bucket).await? {
            let what = "the bucket no longer retains deleted objects";
            return Err(Failure::new(Code::ContentsNotKept, what).at(bucket.uri()));
        }
        let used = used_among(&objects.iter().filter_map(|path| slice_of(path)).collect()).await?;
        let is_used = |object: &String| slice_of(object).is_some_and(|id| used.contains(&id));
        let (staying, unused): (Vec<_>, Vec<_>) =
            std::mem::take(&mut objects).into_iter().partition(is_used);
        hidden.used += staying.len() as u64;
        hidden.objects += unused.len() as u64;
        let done = std::mem::take(&mut done);
        if unused.is_empty() {
            continue;
        }
        // What stays can be hidden later. What is hidden must not be hidden again: each time adds a marker to remove.
        for staying in staying.chunks(records::MAX_OBJECTS) {
            records::write(bucket, copy, staying.to_vec()).await?;
        }
        delete(bucket, unused).await?;
        delete(bucket, done).await?;
    }
    Ok(hidden)
}

async fn delete(bucket: &Bucket, paths: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    let deleting = paths
        .into_iter()
        .map(|path| Ok(async move { bucket.storage().delete(&path).await }));
    futures::stream::iter(deleting)
        .try_buffer_unordered(AT_ONCE)
        .try_collect::<()>()
        .await?;
    Ok(())
}

/// The slice that an object belongs to.
fn slice_of(object: &str) -> Option<u64> {
    Block::parse(object).map(|block| block.slice)
}

/// Which of these slices are in the metadata of a volume now. Volumes of other buckets may have slices of the same number:
/// then an object stays that could be hidden.
async fn used_slices(
    cluster: &Cluster,
    volume: &str,
    asked: &BTreeSet<u64>,
) -> Result<BTreeSet<u64>, Failure> {
    let now = cluster.now().await?;
    let mut volumes = juicefs::all_volumes(cluster, now).await?;
    volumes.insert(volume.to_owned());
    let (client, mut used) = (cluster.kv(), BTreeSet::new());
    for volume in volumes {
        let (start, end) = juicefs::range_of(&volume);
        let mut scan = client.scan(start, end, now);
        while let Some(page) = scan.next_page().await? {
            for (key, value) in page {
                let Ok(slices) = slices_of(&key, &value) else {
                    let what = format!("a list of slices of the volume {volume:?} is damaged");
                    return Err(Failure::new(Code::UnknownBucket, what)
                        .effect("nothing was hidden")
                        .action("`juicefs fsck` identifies the affected file"));
                };
                let ids = slices
                    .into_iter()
                    .flat_map(|(_, slices)| slices)
                    .map(|slice| slice.id);
                used.extend(ids.filter(|id| asked.contains(id)));
            }
        }
    }
    Ok(used)
}
