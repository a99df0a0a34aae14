//! A JuiceFS volume with one folder, in which an accident happens. Its keys are encoded here, without any code of the product.

mod queries;

use std::ops::Range;

use pitr_format::Ts;

pub use self::queries::Reply;
use crate::World;
use crate::steps::{Accident, FileWork};

/// Its keys are outside of those that bypass the log, and of those that a partial restore selects.
const VOLUME: &str = "vol";
const FOLDER: &str = "docs";
const ROOT_INODE: u64 = 1;
const FOLDER_INODE: u64 = 2;
/// The inodes of the files.
const FILES: Range<u64> = 3..9;
/// An accident harms so many files before it stalls, and the others afterwards.
const HALF: usize = 3;
const FILE_BYTES: u32 = 100;
/// The time from one file of an accident to the next.
const PACE_MS: u64 = 10;
/// An accident that stalls for longer has been stopped.
const MAX_STALL_MS: u64 = 30_000;
/// Later work begins after so long, so that nobody would take it for a part of the accident.
const LATER_MS: u64 = 15 * 60_000;

/// The types of inodes in JuiceFS.
const REGULAR: u8 = 1;
const DIRECTORY: u8 = 2;

/// A file at a point in time.
#[derive(Clone, Copy, Debug)]
struct File {
    is_renamed: bool,
    mode: u16,
    /// How often all of its bytes were written.
    writes: u64,
    modified: Ts,
    changed: Ts,
}

/// One transaction, and what it left of a file.
#[derive(Clone, Copy, Debug)]
struct Edit {
    at: Ts,
    inode: u64,
    left: Option<File>,
}

/// What has happened in the volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volume {
    formatted: Option<Ts>,
    kind: Option<Accident>,
    accident: Vec<Edit>,
    later_work: Vec<Edit>,
}

impl Volume {
    fn file_at(&self, inode: u64, at: Ts) -> Option<File> {
        let created = self.formatted.filter(|created| *created <= at)?;
        let original = File {
            is_renamed: false,
            mode: 0o644,
            writes: 1,
            modified: created,
            changed: created,
        };
        let mut edits = self.accident.iter().chain(&self.later_work);
        let last = edits.rfind(|edit| edit.inode == inode && edit.at <= at);
        last.map_or(Some(original), |edit| edit.left)
    }
}

impl File {
    fn name(self, inode: u64) -> String {
        let suffix = if self.is_renamed { ".locked" } else { "" };
        format!("report-{inode}.txt{suffix}")
    }

    fn after(mut self, kind: Accident, at: Ts) -> Option<File> {
        match kind {
            Accident::Delete => return None,
            Accident::Overwrite => (self.writes, self.modified) = (self.writes + 1, at),
            Accident::Rename => self.is_renamed = true,
            Accident::Chmod => self.mode = 0o600,
        }
        self.changed = at;
        Some(self)
    }

    /// Its name, its attributes and its only chunk.
    fn pairs(self, inode: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut slices = Vec::new();
        for write in 0..self.writes {
            // The position in the chunk; the id and size of the slice; the offset and length of its part.
            slices.extend(0u32.to_be_bytes());
            slices.extend((inode * 10 + write).to_be_bytes());
            for number in [FILE_BYTES, 0, FILE_BYTES] {
                slices.extend(number.to_be_bytes());
            }
        }
        vec![
            entry(FOLDER_INODE, &self.name(inode), REGULAR, inode),
            self.attributes(inode, REGULAR, FOLDER_INODE),
            (inode_key(inode, b"C\0\0\0\0"), slices),
        ]
    }

    fn attributes(self, inode: u64, kind: u8, parent: u64) -> (Vec<u8>, Vec<u8>) {
        // Flags, type and mode, owner and group; the times of access, modification and change; links, length, device and parent.
        let mut value = vec![0];
        value.extend(((u16::from(kind) << 12) | self.mode).to_be_bytes());
        value.extend([0u8; 8]);
        for (seconds, nanoseconds) in [Ts::ZERO, self.modified, self.changed].map(file_time) {
            value.extend(seconds.to_be_bytes());
            value.extend(nanoseconds.to_be_bytes());
        }
        let (links, length) = match kind {
            REGULAR => (1u32, u64::from(FILE_BYTES)),
            _ => (2, 4096),
        };
        value.extend(links.to_be_bytes());
        value.extend(length.to_be_bytes());
        value.extend(0u32.to_be_bytes());
        value.extend(parent.to_be_bytes());
        (inode_key(inode, b"I"), value)
    }
}

fn file_time(at: Ts) -> (i64, u32) {
    let ms = at.physical_ms();
    ((ms / 1000).cast_signed(), (ms % 1000) as u32 * 1_000_000)
}

fn key(record: &[u8]) -> Vec<u8> {
    [VOLUME.as_bytes(), b"\xFD", record].concat()
}

fn inode_key(inode: u64, rest: &[u8]) -> Vec<u8> {
    key(&[&b"A"[..], &inode.to_le_bytes(), rest].concat())
}

fn entry(folder: u64, name: &str, kind: u8, inode: u64) -> (Vec<u8>, Vec<u8>) {
    let value = [&[kind][..], &inode.to_be_bytes()].concat();
    (inode_key(folder, format!("D{name}").as_bytes()), value)
}

impl World {
    /// Does nothing if the volume is not in the state for this work.
    pub(crate) fn change_volume(&mut self, work: FileWork) {
        let volume = self.model.volume.clone();
        match (work, volume.kind, volume.accident.last()) {
            (FileWork::Format, ..) if volume.formatted.is_none() => self.format_volume(),
            (FileWork::Begin(kind), None, _) if volume.formatted.is_some() => {
                self.model.volume.kind = Some(kind);
                self.harm_next_files(kind);
            }
            (FileWork::Continue, Some(kind), Some(last))
                if volume.accident.len() == HALF
                    && self.now_ms <= last.at.physical_ms() + MAX_STALL_MS =>
            {
                self.harm_next_files(kind);
            }
            (FileWork::EditLater, Some(kind), _)
                if kind != Accident::Delete && volume.later_work.is_empty() =>
            {
                self.now_ms += LATER_MS;
                let at = self.tick();
                let edit = self.edit_file(FILES.start, Accident::Overwrite, at);
                self.model.volume.later_work.push(edit);
            }
            _ => {}
        }
    }

    fn format_volume(&mut self) {
        let at = self.tick();
        self.model.volume.formatted = Some(at);
        let file = self.model.volume.file_at(FILES.start, at).unwrap();
        let folder = File {
            mode: 0o755,
            ..file
        };
        let setting = format!(r#"{{"Name":"{VOLUME}","UUID":"model","BlockSize":4096}}"#);
        let mut pairs = vec![
            (key(b"setting"), setting.into_bytes()),
            folder.attributes(ROOT_INODE, DIRECTORY, ROOT_INODE),
            entry(ROOT_INODE, FOLDER, DIRECTORY, FOLDER_INODE),
            folder.attributes(FOLDER_INODE, DIRECTORY, ROOT_INODE),
        ];
        pairs.extend(FILES.flat_map(|inode| file.pairs(inode)));
        for (key, value) in &pairs {
            self.commit_at(key, Some(value.as_slice()), at);
        }
    }

    fn harm_next_files(&mut self, kind: Accident) {
        let (end, harmed) = (self.tick(), self.model.volume.accident.len());
        for (inode, remaining) in FILES.skip(harmed).zip((0..HALF as u64).rev()) {
            let edit = self.edit_file(inode, kind, end.earlier(remaining * PACE_MS));
            self.model.volume.accident.push(edit);
        }
    }

    /// Commits only the keys that change, as JuiceFS does.
    fn edit_file(&mut self, inode: u64, kind: Accident, at: Ts) -> Edit {
        let file = self.model.volume.file_at(inode, at).unwrap();
        let left = file.after(kind, at);
        let old = file.pairs(inode);
        let new = left.map(|file| file.pairs(inode)).unwrap_or_default();
        for (key, _) in &old {
            if new.iter().all(|(other, _)| other != key) {
                self.commit_at(key, None, at);
            }
        }
        for (key, value) in new.iter().filter(|pair| !old.contains(pair)) {
            self.commit_at(key, Some(value.as_slice()), at);
        }
        Edit { at, inode, left }
    }
}
