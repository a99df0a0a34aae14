//! Shows the contents of deleted files again, in a bucket that keeps what is deleted.
//!
//! Nothing that a live volume uses can change by that. Objects are named after numbers that JuiceFS never uses twice, and one that is
//! hidden is used by nobody. `juicefs gc --delete` hides them again, because no metadata of the live volume refers to them.

use futures::TryStreamExt as _;

use super::check::{ContentCheck, HiddenObject};
use super::records::{self, MAX_OBJECTS};
use pitr_operations::failure::Failure;
use pitr_operations::juicefs::bucket::Bucket;

/// Objects that are shown at a time.
const AT_ONCE: usize = 32;

/// What was shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Undeleted {
    /// Files that had hidden objects.
    pub files: u64,
    /// Objects.
    pub objects: u64,
}

/// Shows every hidden object that a check finds. Whatever ends it, it can be repeated. An object may have to be shown more than once: repeat
/// this until nothing was hidden any more. `copy`: the volume for which they are shown.
pub async fn undelete(
    check: &mut ContentCheck<'_>,
    copy: Option<&str>,
) -> Result<Undeleted, Failure> {
    let (mut shown, mut waiting) = (Undeleted::default(), Vec::new());
    while let Some(files) = check.next().await? {
        for file in files.into_iter().filter(|file| !file.hidden.is_empty()) {
            shown.files += 1;
            shown.objects += file.hidden.len() as u64;
            waiting.extend(file.hidden);
        }
        if waiting.len() >= MAX_OBJECTS {
            show(check.bucket(), copy, &std::mem::take(&mut waiting)).await?;
        }
    }
    show(check.bucket(), copy, &waiting).await?;
    Ok(shown)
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
