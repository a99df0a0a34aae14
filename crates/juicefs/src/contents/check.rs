//! Which files of a JuiceFS volume could be read as they were at a moment: the metadata comes from the archive, the contents have to be in the
//! bucket still.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use pitr_format::Ts;
use pitr_storage::cloud::{CloudAccess, Visibility};

use crate::folder_paths::FolderPaths;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::foundation::juicefs_keys::{Attributes, Key, Kind, Part, TRASH_INODE};
use pitr_operations::juicefs::blocks::{self, Slice};
use pitr_operations::juicefs::bucket::Bucket;
use pitr_operations::juicefs::{self, SEPARATOR};
use pitr_operations::past::PastData;
use pitr_operations::past::scan::{Entry, Found, Scan};
use pitr_operations::ranges::prefix_range;

/// Slices, or files, that are compared with the bucket at a time, in about 100 MB. Files come in the order of the last byte of their inodes, so that
/// neighbors have their contents in different folders: the more wait for a listing, the fewer listings there are.
const BATCH: usize = 250_000;
/// Folders that are listed at a time.
const LISTED_AT_ONCE: usize = 8;

/// Whether the contents of a file are there. A file has the worst state of its objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// They are, and the volume needs them.
    Intact,
    /// They are, and the volume does not need them any more: it will delete them.
    Endangered,
    /// Objects were deleted, and the bucket keeps them.
    Hidden,
    /// Objects are gone.
    Lost,
}

/// A file of the moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedFile {
    /// Where it was.
    pub path: String,
    /// Its length.
    pub bytes: u64,
    /// Whether it could be read.
    pub state: State,
    /// Its objects that are hidden.
    pub hidden: Vec<HiddenObject>,
}

/// An object that was deleted, and that the bucket keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HiddenObject {
    /// Its name.
    pub path: String,
    /// What to show, in the words of the service.
    pub version: String,
}

/// Compares the files of a volume with its bucket.
pub struct ContentCheck<'a> {
    scan: Scan<'a, 2>,
    paths: FolderPaths<'a>,
    /// Only what lies below this path.
    below: String,
    bucket: Bucket,
    file: FileSlices,
    waiting: Waiting,
    is_over: bool,
}

/// Slices of the file whose keys are read. They stand before its attributes.
#[derive(Default)]
struct FileSlices {
    inode: u64,
    needed: BTreeSet<Slice>,
    /// What the file still has.
    kept: BTreeSet<Slice>,
}

/// Files whose objects have not been looked for yet.
#[derive(Default)]
struct Waiting {
    files: Vec<CheckedFile>,
    /// Their slices, with the position of the file.
    slices: Vec<(usize, Slice)>,
}

impl<'a> ContentCheck<'a> {
    /// `data` has every moment from `at` to `now`. `below`: a folder or file; everything if it is empty. `url`: of the bucket, if its settings do
    /// not say where it is.
    pub async fn open(
        data: &'a PastData,
        volume: &str,
        [at, now]: [Ts; 2],
        below: &str,
        url: Option<&str>,
        clouds: &CloudAccess,
    ) -> Result<Self, Failure> {
        let setting = data.get(&juicefs::setting_key(volume), at).await?;
        let Some(setting) = setting.and_then(|found| found.value) else {
            let what = format!("there was no JuiceFS volume {volume:?} at that moment");
            return Err(Failure::new(Code::VolumeNotInArchive, what));
        };
        let files = prefix_range(&[volume.as_bytes(), &[SEPARATOR], b"A"].concat());
        Ok(ContentCheck {
            scan: data.scan_with_later(&files, [at, now]),
            paths: FolderPaths::new(data, volume, at),
            below: below.trim_matches('/').to_owned(),
            bucket: Bucket::open(&setting, url, clouds)?,
            file: FileSlices::default(),
            waiting: Waiting::default(),
            is_over: false,
        })
    }

    /// The bucket of the volume.
    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// The next files, of which there may be none yet; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<CheckedFile>>, Failure> {
        if self.is_over {
            return Ok(None);
        }
        let Some(entries) = self.scan.next().await? else {
            self.is_over = true;
            return self.look_up().await.map(Some);
        };
        for Entry { key, found } in entries {
            let [then, now] = found.map(|found: Option<Found>| found.and_then(|it| it.value));
            let Some((_, key)) = Key::of_volume(&key) else {
                continue;
            };
            match key {
                Key::Content {
                    inode,
                    part: Part::Chunk,
                } => self.file.add(inode, then, now)?,
                Key::Attributes { inode } => {
                    let attributes = then.as_deref().and_then(Attributes::parse);
                    let now = now.as_deref().and_then(Attributes::parse);
                    if let Some(attributes) = attributes.filter(|it| it.kind == Kind::File) {
                        self.add(inode, attributes, now).await?;
                    }
                }
                _ => {}
            }
        }
        // Empty files have no slices.
        if self.waiting.slices.len().max(self.waiting.files.len()) < BATCH {
            return Ok(Some(Vec::new()));
        }
        self.look_up().await.map(Some)
    }

    /// Adds a file to those that wait, if it is one that is wanted.
    async fn add(
        &mut self,
        inode: u64,
        attributes: Attributes,
        now: Option<Attributes>,
    ) -> Result<(), Failure> {
        let mut file = std::mem::take(&mut self.file);
        if file.inode != inode {
            file = FileSlices::default();
        }
        let Some(path) = self.paths.of_inode(inode).await? else {
            // It was in the trash.
            return Ok(());
        };
        let is_below = path.trim_matches('/').strip_prefix(&self.below);
        if !is_below
            .is_some_and(|rest| self.below.is_empty() || rest.is_empty() || rest.starts_with('/'))
        {
            return Ok(());
        }
        let is_there = now.is_some_and(|now| now.parent < TRASH_INODE);
        let is_needed = |slice: &Slice| is_there && file.kept.contains(slice);
        let state = if file.needed.iter().all(is_needed) {
            State::Intact
        } else {
            State::Endangered
        };
        let position = self.waiting.files.len();
        let slices = file.needed.iter().map(|slice| (position, *slice));
        self.waiting.slices.extend(slices);
        self.waiting.files.push(CheckedFile {
            path,
            bytes: attributes.length,
            state,
            hidden: Vec::new(),
        });
        Ok(())
    }

    /// Looks for the objects of all files that wait. Each folder is listed once.
    async fn look_up(&mut self) -> Result<Vec<CheckedFile>, Failure> {
        let Waiting { mut files, slices } = std::mem::take(&mut self.waiting);
        let (bucket, layout) = (&self.bucket, self.bucket.layout);
        let mut folders = BTreeMap::<String, Vec<(usize, Slice)>>::new();
        for (file, slice) in slices {
            let folder = folders.entry(layout.folder(slice)).or_default();
            folder.push((file, slice));
        }
        let listed = stream::iter(folders).map(|(folder, slices)| async move {
            let objects = bucket.list(&folder).await?;
            Ok::<_, Failure>((folder, slices, objects))
        });
        let mut listed = pin!(listed.buffer_unordered(LISTED_AT_ONCE));
        while let Some((folder, slices, objects)) = listed.try_next().await? {
            for (file, slice) in slices {
                for object in layout.objects(slice) {
                    files[file].judge(&folder, &object, objects.get(&object));
                }
            }
        }
        Ok(files)
    }
}

impl CheckedFile {
    /// Takes into account what was found of one of its objects.
    fn judge(&mut self, folder: &str, object: &str, found: Option<&Visibility>) {
        let state = match found {
            Some(Visibility::Shown) => State::Intact,
            Some(Visibility::Hidden { version }) => {
                self.hidden.push(HiddenObject {
                    path: format!("{folder}{object}"),
                    version: version.clone(),
                });
                State::Hidden
            }
            None => State::Lost,
        };
        self.state = self.state.max(state);
    }
}

impl FileSlices {
    fn add(
        &mut self,
        inode: u64,
        then: Option<Vec<u8>>,
        now: Option<Vec<u8>>,
    ) -> Result<(), Failure> {
        if self.inode != inode {
            *self = FileSlices {
                inode,
                ..FileSlices::default()
            };
        }
        let read = |value: Option<Vec<u8>>| {
            let damaged = || {
                let what = format!("the list of the slices of inode {inode} is damaged");
                Failure::new(Code::ArchiveDamaged, what)
            };
            blocks::slices(&value.unwrap_or_default()).ok_or_else(damaged)
        };
        self.needed.extend(read(then)?);
        self.kept.extend(read(now)?);
        Ok(())
    }
}
