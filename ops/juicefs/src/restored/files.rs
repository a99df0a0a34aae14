//! Reads the files of a volume in a cluster, with the parts of slices that their readers need.

use bytes::Bytes;
use pitr_cluster::kv::{KvClient, Scan};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_volume::keys::{self, Attributes, Key, Part, TRASH_INODE};
use pitr_volume::ranges::inode_range;
use pitr_volume::slices::{self, Extent};

use crate::model::damaged;

/// Each takes at most 48 bytes. A batch lists most folders of the bucket, so large batches save requests.
const EXTENTS_PER_BATCH: usize = 4_000_000;

/// A file or folder, and a folder that it is in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub inode: u64,
    pub folder: u64,
}

/// Files that have contents.
#[derive(Default)]
pub(super) struct Batch {
    pub files: Vec<Place>,
    /// Each with the position of its file in `files`, sorted by slice.
    pub extents: Vec<(Extent, usize)>,
}

/// The keys of one inode, which are adjacent: its chunks, its attributes, and the folders of its hard links.
#[derive(Default)]
struct Inode {
    number: u64,
    chunks: Vec<(u32, Bytes)>,
    attributes: Option<Attributes>,
    linked_in: Option<u64>,
}

pub(super) struct Files {
    scan: Scan,
    current: Inode,
}

impl Files {
    pub fn new(client: &KvClient, volume: &str, at: Ts) -> Self {
        let (start, end) = inode_range(volume);
        Files {
            scan: client.scan(start, end, at),
            current: Inode::default(),
        }
    }

    /// Returns `None` at the end.
    pub async fn next_batch(&mut self) -> Result<Option<Batch>, Failure> {
        let mut batch = Batch::default();
        while batch.extents.len() < EXTENTS_PER_BATCH {
            let Some(page) = self.scan.next_page().await? else {
                batch.add(std::mem::take(&mut self.current))?;
                break;
            };
            for (key, value) in page {
                self.read(&key, value, &mut batch)?;
            }
        }
        batch
            .extents
            .sort_unstable_by_key(|(extent, _)| extent.slice);
        Ok((!batch.files.is_empty()).then_some(batch))
    }

    fn read(&mut self, key: &[u8], value: Bytes, batch: &mut Batch) -> Result<(), Failure> {
        let Some((_, parsed)) = Key::of_volume(key) else {
            return Ok(());
        };
        let (Key::Content { inode, .. } | Key::Attributes { inode } | Key::Parent { inode, .. }) =
            parsed
        else {
            return Ok(());
        };
        if inode != self.current.number {
            batch.add(std::mem::take(&mut self.current))?;
            self.current.number = inode;
        }
        match parsed {
            Key::Content {
                part: Part::Chunk, ..
            } => {
                let chunk = keys::chunk_index(key).map(|index| (index, value));
                self.current.chunks.extend(chunk);
            }
            Key::Attributes { .. } => self.current.attributes = Attributes::parse(&value),
            Key::Parent { folder, .. }
                if folder < TRASH_INODE && keys::counter(&value) > Some(0) =>
            {
                self.current.linked_in = Some(folder);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Batch {
    /// Omits a file that is in the trash, or deleted and still open.
    fn add(&mut self, inode: Inode) -> Result<(), Failure> {
        let Some(attributes) = inode.attributes.filter(|attributes| attributes.links > 0) else {
            return Ok(());
        };
        let folder = match attributes.parent {
            0 => inode.linked_in,
            folder => (folder < TRASH_INODE).then_some(folder),
        };
        let Some(folder) = folder else {
            return Ok(());
        };

        let position = self.files.len();
        let before = self.extents.len();
        for (index, value) in &inode.chunks {
            let visible = slices::visible(value, *index, attributes.length)
                .ok_or_else(|| damaged("the slices", inode.number))?;
            self.extents
                .extend(visible.into_iter().map(|extent| (extent, position)));
        }
        if self.extents.len() > before {
            self.files.push(Place {
                inode: inode.number,
                folder,
            });
        }
        Ok(())
    }
}
