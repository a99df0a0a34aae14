//! Objects as files below a directory.
//!
//! Reads go through `object_store`'s local file system; writes and deletions through
//! [`crate::durable_file`], which says why. Listings are ours too: `object_store` leaves out what it
//! cannot look at (an unreadable entry, a broken link), and a meta that is silently missing from a
//! listing is data silently missing from a restore. Ours fails instead.
//!
//! Listing a missing directory is an error. Whether the first write creates it is decided by [`Requires`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;

use crate::durable_file::{DurableWriter, Existing, Requires};
use crate::error::{Context, StorageError, StorageErrorKind};
use crate::object_reader::{ObjectReader, is_listed};
use crate::{
    ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, Storage, folders_by_listing, foreign,
    name,
};

/// A storage in a directory of this machine.
pub(crate) struct LocalStorage {
    root: PathBuf,
    objects: ObjectReader,
    writer: Arc<DurableWriter>,
}

impl LocalStorage {
    /// `root` is absolute and without `..`, as [`crate::Location`] makes it. Touches no file.
    pub(crate) fn open(root: PathBuf, uri: String, requires: Requires) -> Result<Self> {
        let context = Context::open(&uri);
        let prefix = object_store::path::Path::from_absolute_path(&root)
            .map_err(|e| context.fail(StorageErrorKind::InvalidConfig, e))?;
        let store = Arc::new(PrefixStore::new(LocalFileSystem::new(), prefix));
        let writer = Arc::new(DurableWriter::new(root.clone(), requires));
        Ok(Self {
            root,
            objects: ObjectReader { store, uri },
            writer,
        })
    }

    /// Whether the root is a directory that can be looked into.
    pub(crate) fn check_root(&self, action: &'static str) -> Result<()> {
        let context = self.objects.context(action, "");
        match fs::metadata(&self.root) {
            Ok(meta) if meta.is_dir() => Ok(()),
            Ok(_) => Err(context.fail(StorageErrorKind::InvalidConfig, "this is not a directory")),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let what = "the directory does not exist: is its disk mounted?";
                Err(context.fail(StorageErrorKind::NotFound, what))
            }
            Err(error) => Err(context.io(&error)),
        }
    }

    /// Runs a blocking file operation; it is carried through even if the caller stops waiting.
    async fn blocking<T: Send + 'static>(
        &self,
        context: Context<'_>,
        work: impl FnOnce(&DurableWriter) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let writer = Arc::clone(&self.writer);
        match tokio::task::spawn_blocking(move || work(&writer)).await {
            Ok(done) => done.map_err(|e| context.io(&e)),
            Err(error) => Err(context.fail(StorageErrorKind::Transient, error)),
        }
    }

    /// The first objects whose names begin with `prefix` and sort behind `after`, sorted, each described by `describe`.
    async fn list_as<T: Send + 'static>(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
        describe: fn(ObjectInfo, &Metadata) -> T,
    ) -> Result<Vec<T>> {
        let context = self.objects.context("list", prefix);
        name::check_prefix(prefix, context)?;
        self.check_root("list")?;
        let (root, wanted, after) = (self.root.clone(), prefix.to_owned(), after.to_owned());
        self.blocking(context, move |_| {
            list(&root, &wanted, &after, most, describe)
        })
        .await
    }

    async fn write(&self, path: &str, data: Payload, existing: Existing) -> Result<()> {
        let context = self.objects.context("write", path);
        name::object_path(path, context)?;
        let target = path.to_owned();
        self.blocking(context, move |writer| {
            writer.write(&target, &data, existing)
        })
        .await
    }
}

#[async_trait]
impl Storage for LocalStorage {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        self.write(path, data, Existing::Replace).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        self.write(path, data, Existing::Refuse).await
    }

    async fn replace(&self, path: &str, _expected: &[u8], _data: Payload) -> Result<()> {
        Err(StorageError::no_replace(path, self.uri()))
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        self.objects.get(path).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.objects.get_range(path, range).await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.objects.head(path).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        self.list_as(prefix, "", usize::MAX, |object, _| object)
            .await
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.list_after(prefix, "", usize::MAX).await
    }

    /// Reads all names, in whichever order they come, but looks only at the files that can be among the first.
    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        let describe = |object, meta: &Metadata| ObjectVersion {
            object,
            version: Some(version_of(meta)),
        };
        self.list_as(prefix, after, most, describe).await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        let context = self.objects.context("delete", path);
        name::object_path(path, context)?;
        let target = path.to_owned();
        self.blocking(context, move |writer| writer.remove(&target))
            .await
    }

    fn uri(&self) -> String {
        self.objects.uri.clone()
    }

    async fn remove_leftovers(&self, older_than: Duration) -> Result<u64> {
        let root = self.root.clone();
        let context = self.objects.context("delete", "");
        self.blocking(context, move |_| remove_leftovers(&root, older_than))
            .await
    }

    async fn folders(&self) -> Result<Vec<String>> {
        folders_by_listing(self).await
    }

    fn keys(&self) -> Option<SharedKeys> {
        None
    }
}

fn remove_leftovers(root: &Path, older_than: Duration) -> io::Result<u64> {
    let mut removed = 0;
    visit_files(
        root,
        root,
        |_| true,
        |path, meta| {
            let leftover = path
                .file_name()
                .and_then(|n| n.to_str())
                .is_some_and(name::is_leftover);
            if leftover && is_older(&meta, older_than) && fs::remove_file(&path).is_ok() {
                removed += 1;
            }
        },
    )?;
    Ok(removed)
}

/// Unlike the time of the last write, the time of the last change cannot be set, so copying over a file changes it.
fn version_of(meta: &Metadata) -> String {
    format!("{} {}.{}", meta.ino(), meta.ctime(), meta.ctime_nsec())
}

/// See [`LocalStorage::list_as`].
fn list<T>(
    root: &Path,
    prefix: &str,
    after: &str,
    most: usize,
    describe: fn(ObjectInfo, &Metadata) -> T,
) -> io::Result<Vec<T>> {
    let directory = prefix
        .rsplit_once('/')
        .map_or(root.to_path_buf(), |(dir, _)| root.join(dir));
    let objects = RefCell::new(BTreeMap::<String, T>::new());
    let is_wanted = |name: &str| {
        let found = objects.borrow();
        // The names in a folder sort behind its own. If `after` begins with that, some may be behind `after` too.
        name.starts_with(prefix)
            && (name >= after || after.starts_with(name))
            && (found.len() < most
                || found
                    .last_key_value()
                    .is_some_and(|(last, _)| name < last.as_str()))
    };
    visit_files(root, &directory, is_wanted, |path, meta| {
        // A name that is not UTF-8 is no object's.
        if let Some(name) =
            name_of(root, &path).filter(|name| is_listed(name, prefix) && *name > after)
        {
            let (path, size) = (name.to_owned(), meta.len());
            let mut found = objects.borrow_mut();
            found.insert(path.clone(), describe(ObjectInfo { path, size }, &meta));
            if found.len() > most {
                found.pop_last();
            }
        }
    })?;
    Ok(objects.into_inner().into_values().collect())
}

fn name_of<'a>(root: &Path, path: &'a Path) -> Option<&'a str> {
    path.strip_prefix(root).ok()?.to_str()
}

/// Visits every file below a directory, links followed. What vanishes meanwhile is left out; what is there
/// and cannot be looked at is an error, unless it is foreign. Files and folders whose names are not wanted are left out.
fn visit_files(
    root: &Path,
    directory: &Path,
    is_wanted: impl Fn(&str) -> bool,
    mut visit: impl FnMut(PathBuf, Metadata),
) -> io::Result<()> {
    let mut directories = vec![directory.to_path_buf()];
    while let Some(directory) = directories.pop() {
        let entries = match fs::read_dir(&directory) {
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                continue;
            }
            Err(e) if e.kind() == ErrorKind::PermissionDenied && is_foreign(root, &directory) => {
                continue;
            }
            other => other.map_err(|e| at(&directory, &e))?,
        };
        // A partial listing skips nearly all entries, so it should not parse the path of each.
        let folder = name_of(root, &directory);
        let separator = if folder == Some("") { "" } else { "/" };
        for entry in entries {
            let entry = entry.map_err(|e| at(&directory, &e))?;
            let name = folder
                .zip(entry.file_name().to_str())
                .map(|(folder, file)| [folder, separator, file].concat());
            // Before it is looked at: the lock of Emacs is a broken link.
            let is_ignored = |name: &str| {
                foreign::is_foreign_file(name)
                    && (foreign::is_foreign_folder(name) || !entry.path().is_dir())
            };
            if name.is_some_and(|name| !is_wanted(&name) || is_ignored(&name)) {
                continue;
            }
            let path = entry.path();
            match fs::metadata(&path) {
                Ok(meta) if meta.is_dir() => directories.push(path),
                Ok(meta) if meta.is_file() => visit(path, meta),
                Ok(_) => {}
                Err(_)
                    if fs::symlink_metadata(&path)
                        .is_err_and(|e| e.kind() == ErrorKind::NotFound) => {}
                Err(error) => return Err(at(&path, &error)),
            }
        }
    }
    Ok(())
}

/// Whether no object can be in a folder: the root of a mount has `lost+found`, `.snapshot`, `System Volume Information`,
/// which their owners alone may read. The folders at the root of an archive have plain names.
fn is_foreign(root: &Path, directory: &Path) -> bool {
    let name = name_of(root, directory);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    name.is_some_and(|name| !name.contains('/') && !name.chars().all(is_plain))
}

/// Says which file it was.
fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// A file of the future is left alone.
fn is_older(meta: &Metadata, age: Duration) -> bool {
    let modified = meta.modified();
    modified.is_ok_and(|at| {
        SystemTime::now()
            .duration_since(at)
            .is_ok_and(|old| old >= age)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_folder_at_the_root_with_a_name_of_another_kind_is_foreign() {
        let root = Path::new("/archive");
        for name in [
            "lost+found",
            ".snapshot",
            "@eaDir",
            "System Volume Information",
        ] {
            assert!(is_foreign(root, &root.join(name)), "{name}");
        }
        for name in [
            "",
            "v1",
            "v1/lost+found",
            "tikv-pitr",
            "pitr_id_maps",
            "bases",
            "1",
        ] {
            assert!(!is_foreign(root, &root.join(name)), "{name}");
        }
    }
}
