//! Calls of `object_store` that backends share, most of all reads. Adds what an archive needs: our
//! error kinds, checked names and exact ranges (`object_store` shortens a range silently).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{
    GetOptions, GetRange, GetResult, ObjectMeta, ObjectStore, ObjectStoreExt, UpdateVersion,
};

use crate::error::{Context, StorageError, StorageErrorKind, empty_if_oversized};
use crate::{ObjectInfo, ObjectVersion, Result, name, size_limit};

/// Smaller objects are read without a test of the available memory.
const UNCHECKED_BYTES: u64 = 64 << 20;

fn is_final(error: &object_store::Error) -> bool {
    use object_store::Error as E;
    matches!(
        error,
        E::NotFound { .. } | E::PermissionDenied { .. } | E::Unauthenticated { .. }
    )
}

/// What to ask for where a listing of `prefix` is wanted: `object_store` knows only prefixes of whole
/// parts, so [`is_listed`] picks from the answer.
pub(crate) fn directory_of(prefix: &str, context: Context<'_>) -> Result<Option<Path>> {
    name::check_prefix(prefix, context)?;
    let directory = prefix.rsplit_once('/').map(|(directory, _)| directory);
    let directory = directory.map(Path::parse).transpose();
    directory.map_err(|e| context.fail(StorageErrorKind::InvalidPath, e))
}

/// Whether a listing of `prefix` shows the object.
pub(crate) fn is_listed(path: &str, prefix: &str) -> bool {
    path.starts_with(prefix)
        && !name::is_hidden(path.rsplit('/').next().unwrap_or(path))
        && !crate::foreign::is_foreign_file(path)
}

/// The version of an object: an ETag alone need not change where a server takes it from something else than the content.
pub(crate) fn version_of(meta: &ObjectMeta) -> String {
    let written = meta.last_modified.timestamp_micros();
    format!("{written} {}", meta.e_tag.as_deref().unwrap_or_default())
}

/// Refuses an object that is too large before its content is received.
async fn read_whole(answer: GetResult, context: Context<'_>) -> Result<Bytes> {
    let size = answer.meta.size;
    if let Some(limit) = size_limit(context.path).filter(|limit| size > *limit) {
        let uri = context.uri.to_owned();
        return Err(StorageError::oversized(context.path, uri, size, limit));
    }
    // A failed allocation in `object_store` would abort the process.
    let capacity = usize::try_from(size).unwrap_or(usize::MAX);
    if size > UNCHECKED_BYTES
        && std::hint::black_box(&mut Vec::<u8>::new())
            .try_reserve_exact(capacity)
            .is_err()
    {
        let detail = format!("this process has no memory for {size} bytes");
        return Err(context.fail(StorageErrorKind::Transient, detail));
    }
    answer.bytes().await.map_err(|e| context.object_store(&e))
}

/// The shared read half of a backend.
pub(crate) struct ObjectReader {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) uri: String,
}

impl ObjectReader {
    pub(crate) fn context<'a>(&'a self, action: &'static str, path: &'a str) -> Context<'a> {
        Context {
            action,
            path,
            uri: &self.uri,
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Bytes> {
        let context = self.context("read", path);
        let location = name::object_path(path, context)?;
        let answer = self
            .store
            .get(&location)
            .await
            .map_err(|e| context.object_store(&e))?;
        read_whole(answer, context).await
    }

    /// The version of the object, if it holds exactly `expected`.
    pub(crate) async fn version_of(&self, path: &str, expected: &[u8]) -> Result<UpdateVersion> {
        let context = self.context("replace", path);
        let location = name::object_path(path, context)?;
        let answer = self.store.get(&location).await;
        let answer = answer.map_err(|e| context.object_store(&e))?;
        let version = UpdateVersion {
            e_tag: answer.meta.e_tag.clone(),
            version: answer.meta.version.clone(),
        };
        let found = empty_if_oversized(read_whole(answer, context).await)?;
        match found == expected {
            true => Ok(version),
            false => Err(context.fail(StorageErrorKind::AlreadyExists, "it was changed")),
        }
    }

    pub(crate) async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let context = self.context("read", path);
        let location = name::object_path(path, context)?;
        let mut refused = None;
        if range.start < range.end {
            let options = GetOptions {
                range: Some(GetRange::Bounded(range.clone())),
                ..Default::default()
            };
            match self.store.get_opts(&location, options).await {
                Ok(answer) if answer.range == range => {
                    return answer.bytes().await.map_err(|e| context.object_store(&e));
                }
                // A client out of patience needs no second question.
                Err(error) if is_final(&error) => return Err(context.object_store(&error)),
                Err(error) => refused = Some(context.object_store(&error)),
                Ok(_) => {}
            }
        }
        // `object_store` shortens a range that ends behind the object, and its error for one that
        // is empty or begins behind it cannot be told from others: the size decides.
        let size = self
            .store
            .head(&location)
            .await
            .map_err(|e| context.object_store(&e))?
            .size;
        let Range { start, end } = range;
        if start == end && end <= size {
            return Ok(Bytes::new());
        }
        if start <= end && end <= size {
            let detail = format!("bytes {start}..{end} could not be read");
            let cut = || context.fail(StorageErrorKind::Transient, detail);
            return Err(refused.unwrap_or_else(cut));
        }
        let detail = format!("bytes {start}..{end} of an object of {size} bytes");
        Err(context.fail(StorageErrorKind::OutOfRange, detail))
    }

    pub(crate) async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        let context = self.context("read", path);
        let location = name::object_path(path, context)?;
        match self.store.head(&location).await {
            Ok(meta) => Ok(Some(ObjectInfo {
                path: path.to_owned(),
                size: meta.size,
            })),
            Err(error) => match context.object_store(&error) {
                error if error.is_not_found() => Ok(None),
                error => Err(error),
            },
        }
    }

    /// The listing of [`crate::Storage::list_versions`] for stores that answer it whole; clouds have pages.
    pub(crate) async fn list_below(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        let context = self.context("list", prefix);
        let directory = directory_of(prefix, context)?;
        let listed = self.store.list(directory.as_ref());
        let found = listed.try_filter_map(|meta| async move {
            let version = Some(version_of(&meta));
            let (path, size) = (String::from(meta.location), meta.size);
            Ok(is_listed(&path, prefix).then_some(ObjectVersion {
                object: ObjectInfo { path, size },
                version,
            }))
        });
        let found: object_store::Result<Vec<_>> = found.try_collect().await;
        let mut found = found.map_err(|e| context.object_store(&e))?;
        found.sort_unstable();
        Ok(found)
    }

    /// Removes an object; a missing one is no error.
    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        let context = self.context("delete", path);
        let location = name::object_path(path, context)?;
        match self.store.delete(&location).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(context.object_store(&error)),
        }
    }
}
