//! Shows the contents of deleted files again, in a bucket that keeps what is deleted.
//!
//! Nothing that a live volume uses can change by that. Objects are named after numbers that JuiceFS never uses twice, and one that is
//! hidden is used by nobody. `juicefs gc --delete` hides them again, because no metadata of the live volume refers to them.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use pitr_failure::{Code, Failure};

use super::bucket::Bucket;
use super::check::{Contents, HiddenObject};
use super::records::{self, MAX_OBJECTS};
use super::trial::can_undelete;

/// Objects that are shown at a time.
const AT_ONCE: usize = 32;
/// An object that was deleted several times has to be shown as often.
const ROUNDS: usize = 10;

/// What was shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Undeleted {
    /// Files that had hidden objects.
    pub files: u64,
    /// Objects.
    pub objects: u64,
}

/// Shows every hidden object of the files. Whatever ends it, it can be repeated. `copy`: the reader for which they are shown.
pub async fn undelete(contents: &Contents<'_>, copy: Option<&str>) -> Result<Undeleted, Failure> {
    // An object of our own shows whether we may do this. If the bucket keeps nothing since, what was deleted before is there still.
    can_undelete(contents.bucket()).await?;
    let mut most = Undeleted::default();
    for _ in 0..ROUNDS {
        let (mut shown, mut check) = (Undeleted::default(), contents.check());
        while let Some(files) = check.next().await? {
            shown.files += files.iter().filter(|file| !file.hidden.is_empty()).count() as u64;
            // Hard links and clones share objects.
            let objects: BTreeSet<_> = files.into_iter().flat_map(|file| file.hidden).collect();
            shown.objects += objects.len() as u64;
            show(contents.bucket(), copy, &Vec::from_iter(objects)).await?;
        }
        if shown.objects == 0 {
            return Ok(most);
        }
        most.files = most.files.max(shown.files);
        most.objects = most.objects.max(shown.objects);
    }
    let what = "the undeleted objects keep disappearing: another process is deleting them";
    Err(Failure::new(Code::ContentsMissing, what).at(contents.bucket().uri()))
}

async fn show(
    bucket: &Bucket,
    copy: Option<&str>,
    objects: &[HiddenObject],
) -> Result<(), Failure> {
    for objects in objects.chunks(MAX_OBJECTS) {
        let paths = objects.iter().map(|object| object.path.clone());
        records::write(bucket, copy, paths.collect()).await?;
        let showing = objects
            .iter()
            .map(|object| Ok(bucket.show(&object.path, &object.version)));
        futures::stream::iter(showing)
            .try_buffer_unordered(AT_ONCE)
            .try_collect::<()>()
            .await?;
    }
    Ok(())
}

/// Takes over the objects that recoveries have shown and not hidden yet. They would hide them at their end, although `copy` may use them.
pub async fn adopt_from_recoveries(bucket: &Bucket, copy: Option<&str>) -> Result<(), Failure> {
    for path in records::list(bucket).await? {
        if let Some(objects) = records::read(bucket, &path, &records::is_of_recovery).await? {
            records::write(bucket, copy, objects).await?;
            bucket.storage().delete(&path).await?;
        }
    }
    Ok(())
}
