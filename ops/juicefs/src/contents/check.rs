//! Which files of a JuiceFS volume could be read as they were at a point in time. The metadata comes from the archive, and the contents
//! have to be in the bucket still.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_storage::cloud::{CloudAccess, Visibility};
use pitr_tikv::juicefs::bucket::{location, parse_setting};
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;
use pitr_volume::slices::Block;

use super::bucket::{Bucket, Object};
use crate::diff::Differences;
use crate::model::forest::{Forest, ForestWalk};
use crate::model::objects::NeededExtent;
use crate::model::tree::{Node, Tree};

/// Folders of the bucket that are listed at a time.
pub(crate) const LISTED_AT_ONCE: usize = 8;
/// A batch has one file or block for so many bytes of the memory limit. Each takes about a third of that. The larger a
/// batch is, the more of its inodes share a block of the temporary database.
const MEMORY_PER_FILE: u64 = 2 << 10;
/// The cache of listings has one object for so many bytes of the memory limit. Each takes about an eighth of that.
const MEMORY_PER_OBJECT: u64 = 384;
/// An object is uploaded before the metadata refers to it, but the clock of the bucket is not that of PD.
const CLOCK_SKEW: Duration = Duration::from_secs(2);

/// Whether the contents of a file are there. A file has the worst state of its objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// They are, and the volume needs them.
    Intact,
    /// They are, and the volume does not need them any more: it will delete them.
    Endangered,
    /// Objects were deleted, and the bucket keeps them.
    Hidden,
    /// Objects are in a storage class from which they have to be retrieved first.
    Archived,
    /// Objects were written after the point in time, so they may hold the contents of another file.
    Replaced,
    /// Objects are gone, or too short.
    Lost,
}

/// One name of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedFile {
    /// Where it was.
    pub path: VolumePath,
    /// Names with the same inode are hard links.
    pub inode: u64,
    /// Its length.
    pub bytes: u64,
    /// Whether it could be read.
    pub state: State,
    /// Its objects that are hidden.
    pub hidden: Vec<HiddenObject>,
}

/// An object that was deleted, and that the bucket keeps.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HiddenObject {
    /// Its name.
    pub path: String,
    /// What to show, in the words of the service.
    pub version: String,
}

/// How the bucket of a volume is read.
#[derive(Clone)]
pub struct BucketOptions {
    /// Where it is, if not where the settings of the volume say.
    pub url: Option<String>,
    /// Objects that were written after the point in time count as the original ones.
    pub accepts_newer_objects: bool,
    /// The credentials of this process.
    pub clouds: CloudAccess,
}

/// Compares the files at and below a path with the bucket.
pub struct Contents<'a> {
    tree: Tree<'a>,
    files: Arc<Forest>,
    /// The end of the archive.
    latest: Ts,
    bucket: Bucket,
    /// Objects that were written after the point in time are not trusted.
    checks_times: bool,
    /// Otherwise such files count as intact, which can save a scan of the volume.
    finds_endangered: bool,
    memory: u64,
}

impl<'a> Contents<'a> {
    /// `log` begins at the point in time. Fails if nothing had the path then.
    pub async fn open(
        log: &'a Differences,
        volume: &str,
        path: &VolumePath,
        options: &BucketOptions,
    ) -> Result<Self, Failure> {
        Self::open_at(log, volume, path, log.moments()[0], options).await
    }

    /// Returns the state of one file at any time of `log`.
    pub async fn state_of(
        log: &'a Differences,
        volume: &str,
        path: &VolumePath,
        at: Ts,
        options: &BucketOptions,
    ) -> Result<Option<State>, Failure> {
        let files = Self::open_at(log, volume, path, at, options)
            .await?
            .check()
            .next()
            .await?;
        Ok(files.into_iter().flatten().map(|file| file.state).max())
    }

    async fn open_at(
        log: &'a Differences,
        volume: &str,
        path: &VolumePath,
        at: Ts,
        options: &BucketOptions,
    ) -> Result<Self, Failure> {
        let tree = Tree::new(log.data(), volume, at);
        // A missing volume is reported before a missing path.
        tree.setting_for(at).await?;
        let top = tree.require(path).await?;
        let files = Arc::new(Forest::new(vec![(at, top)]));
        Ok(Contents {
            finds_endangered: true,
            ..Self::for_copying(log, volume, files, options).await?
        })
    }

    /// For files of any times of `log` that are about to be copied. None is reported as [`State::Endangered`].
    pub(crate) async fn for_copying(
        log: &'a Differences,
        volume: &str,
        files: Arc<Forest>,
        options: &BucketOptions,
    ) -> Result<Self, Failure> {
        let [first, latest] = log.moments();
        let at = files.tops().first().map_or(first, |(at, _)| *at);
        let tree = Tree::new(log.data(), volume, at);
        let original = parse_setting(&tree.setting_for(at).await?)?;
        let url = options.url.as_deref();
        let bucket = Bucket::open(&tree.setting_for(latest).await?, url, &options.clouds)?;
        // All objects in a copy of the bucket are newer.
        let is_original = match url {
            Some(_) => location(&original, None).is_ok_and(|own| {
                location(&original, url).is_ok_and(|given| given.uri() == own.uri())
            }),
            None => bucket.setting.has_bucket_of(&original),
        };
        Ok(Contents {
            tree,
            files,
            latest,
            bucket,
            checks_times: is_original && !options.accepts_newer_objects,
            finds_endangered: false,
            memory: log.data().plan().env.budget.limit(),
        })
    }

    /// The bucket of the volume.
    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// Begins to look at every file.
    pub fn check(&self) -> ContentCheck<'_> {
        ContentCheck {
            contents: self,
            walk: self.files.walk(&self.tree),
            unchecked: VecDeque::new(),
            listings: HashMap::new(),
            listed_objects: 0,
        }
    }
}

/// Lists a folder of a bucket. `checks_times`: objects that were written after a point in time are not trusted for it.
pub(crate) async fn list_blocks(
    bucket: &Bucket,
    folder: &str,
    checks_times: bool,
) -> Result<Listing, Failure> {
    let judge = |object: Object| {
        let block = Block::parse(&object.name)?;
        let version = match object.visibility {
            Visibility::Hidden { version } => Some(version.into_boxed_str()),
            Visibility::Shown => None,
        };
        let state = if object
            .size
            .is_some_and(|size| size < bucket.setting.least_size(block))
        {
            State::Lost
        } else if object.is_archived {
            State::Archived
        } else if version.is_some() {
            State::Hidden
        } else {
            State::Intact
        };
        let written = object
            .written
            .filter(|_| checks_times)
            .and_then(|written| written.checked_sub(CLOCK_SKEW))
            .and_then(|written| written.duration_since(SystemTime::UNIX_EPOCH).ok());
        let written_ms = written.map_or(0, |written| written.as_millis() as u64);
        Some((block, state, version, written_ms))
    };
    let mut listing: Vec<_> = bucket
        .list(folder)
        .await?
        .into_iter()
        .filter_map(judge)
        .collect();
    listing.sort_unstable();
    listing.shrink_to_fit();
    Ok(listing)
}

/// Returns the state of a block for a point in time, and its version if it is hidden.
pub(crate) fn find_block(listing: &Listing, block: Block, at: Ts) -> (State, Option<&str>) {
    let Ok(position) = listing.binary_search_by_key(&block, |(block, ..)| *block) else {
        return (State::Lost, None);
    };
    let (_, state, version, written_ms) = &listing[position];
    let least = if *written_ms > at.physical_ms() {
        State::Replaced
    } else {
        State::Intact
    };
    (least.max(*state), version.as_deref())
}

/// The objects of one folder of the bucket, sorted, with the version of each hidden one, and the Unix time in milliseconds before which
/// each did not exist.
pub(crate) type Listing = Vec<(Block, State, Option<Box<str>>, u64)>;
/// The state of each inode, and its hidden objects.
type Findings = HashMap<u64, (State, Vec<HiddenObject>)>;

/// One pass over the files.
pub struct ContentCheck<'a> {
    contents: &'a Contents<'a>,
    walk: ForestWalk<'a>,
    /// Files that the walk has passed.
    unchecked: VecDeque<(Ts, Node)>,
    listings: HashMap<String, Rc<Listing>>,
    listed_objects: u64,
}

impl ContentCheck<'_> {
    /// The next files; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<CheckedFile>>, Failure> {
        let Contents {
            tree,
            latest,
            bucket,
            memory,
            finds_endangered,
            ..
        } = self.contents;
        let limit = memory / MEMORY_PER_FILE;
        self.read_ahead(limit).await?;
        let Some(at) = self.unchecked.front().map(|(at, _)| *at) else {
            return Ok(None);
        };
        let block_bytes = u64::from(bucket.setting.layout().block_bytes.max(1));
        let (mut files, mut lengths, mut weight) = (Vec::new(), HashMap::new(), 0);
        while weight <= limit
            && let Some((_, node)) = self.unchecked.pop_front_if(|(time, _)| *time == at)
        {
            let bytes = node.attributes.map_or(0, |attributes| attributes.length);
            weight += 1 + bytes / block_bytes;
            lengths.insert(node.inode, bytes);
            files.push(CheckedFile {
                path: node.path,
                inode: node.inode,
                bytes,
                state: if node.attributes.is_some() {
                    State::Intact
                } else {
                    State::Lost
                },
                hidden: Vec::new(),
            });
        }
        let extents = tree.at(at).extents(&lengths, *latest).await?;
        let mut findings = self.look_up(&extents, at).await?;
        let abandoned: Vec<_> = extents
            .iter()
            .filter(|it| *finds_endangered && !it.is_retained && !findings.contains_key(&it.inode))
            .collect();
        let cloned = tree
            .at(*latest)
            .used_by_clones(
                &abandoned
                    .iter()
                    .map(|it| it.extent.slice)
                    .collect::<BTreeSet<_>>(),
            )
            .await?;
        for needed in abandoned
            .iter()
            .filter(|it| !cloned.contains(&it.extent.slice.id))
        {
            findings.insert(needed.inode, (State::Endangered, Vec::new()));
        }
        for file in &mut files {
            if let Some((state, hidden)) = findings.get(&file.inode) {
                file.state = file.state.max(*state);
                file.hidden.clone_from(hidden);
            }
        }
        Ok(Some(files))
    }

    /// Walks on until more than `count` files are waiting, or the tree ends.
    async fn read_ahead(&mut self, count: u64) -> Result<(), Failure> {
        let (mut times, mut waiting) = (BTreeMap::<Ts, Vec<Node>>::new(), self.unchecked.len());
        while waiting as u64 <= count
            && let Some((at, mut nodes)) = self.walk.next_names().await?
        {
            nodes.retain(|node| node.kind == Kind::File);
            waiting += nodes.len();
            times.entry(at).or_default().extend(nodes);
        }
        for (at, mut files) in times {
            let tree = self.contents.tree.at(at);
            tree.fill_attributes(&mut files).await?;
            self.unchecked
                .extend(files.into_iter().map(|node| (at, node)));
        }
        Ok(())
    }

    /// Looks for the objects of extents, and returns the inodes that lack some. Each folder is listed once.
    async fn look_up(&mut self, extents: &[NeededExtent], at: Ts) -> Result<Findings, Failure> {
        let contents = self.contents;
        let layout = contents.bucket.setting.layout();
        let mut folders = BTreeMap::<String, Vec<&NeededExtent>>::new();
        for needed in extents {
            folders
                .entry(layout.folder(needed.extent.slice))
                .or_default()
                .push(needed);
        }
        let folders: Vec<_> = folders
            .into_iter()
            .map(|(folder, needed)| (self.listings.get(&folder).cloned(), folder, needed))
            .collect();
        let listed = stream::iter(folders).map(|(cached, folder, needed)| async move {
            let listing = match cached {
                Some(listing) => listing,
                None => {
                    Rc::new(list_blocks(&contents.bucket, &folder, contents.checks_times).await?)
                }
            };
            Ok::<_, Failure>((folder, needed, listing))
        });
        let (mut listed, mut findings) = (
            pin!(listed.buffer_unordered(LISTED_AT_ONCE)),
            Findings::new(),
        );
        while let Some((folder, needed, listing)) = listed.try_next().await? {
            for needed in needed {
                for block in layout.blocks(needed.extent) {
                    let (state, version) = find_block(&listing, block, at);
                    if state != State::Intact {
                        let (worst, hidden) =
                            findings.entry(needed.inode).or_insert((state, Vec::new()));
                        *worst = state.max(*worst);
                        hidden.extend(version.map(|version| HiddenObject {
                            path: format!("{folder}{}", block.name()),
                            version: version.to_owned(),
                        }));
                    }
                }
            }
            self.cache(folder, listing);
        }
        Ok(findings)
    }

    fn cache(&mut self, folder: String, listing: Rc<Listing>) {
        if self.listings.contains_key(&folder) {
            return;
        }
        if self.listed_objects > self.contents.memory / MEMORY_PER_OBJECT {
            (self.listings, self.listed_objects) = Default::default();
        }
        // The version of a hidden object takes as much as the rest.
        self.listed_objects += listing
            .iter()
            .map(|(_, _, version, _)| 1 + u64::from(version.is_some()))
            .sum::<u64>()
            + 4;
        self.listings.insert(folder, listing);
    }
}
