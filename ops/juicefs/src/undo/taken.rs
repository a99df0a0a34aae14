//! Records the files that a plan has taken from the trash.
//!
//! A resumed run may find a file neither in the trash nor at its place. Only this record shows whether the trash was emptied, or a user
//! has moved or deleted the restored file. If the record lacks a file, that is restored again, so no write to it has to be durable.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;
use std::sync::OnceLock;

use super::mounted::Mounted;

/// The name of the record in the folder of an undo.
const TAKEN: &str = "taken";

/// See the module.
#[derive(Default)]
pub(super) struct Taken {
    path: PathBuf,
    earlier: HashSet<u64>,
    file: OnceLock<io::Result<File>>,
}

impl Taken {
    pub fn read(mount: &Mounted) -> io::Result<Self> {
        let Some(dir) = mount.own_folder(&[], false)? else {
            return Ok(Taken::default());
        };
        // The mount holds this folder open, so the path stays valid.
        let path = dir.local_of(TAKEN);
        let text = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let earlier = (text.split(|byte| *byte == b'\n'))
            .filter_map(|line| serde_json::from_slice::<[u64; 1]>(line).ok())
            .flatten()
            .collect();
        Ok(Taken {
            path,
            earlier,
            file: OnceLock::new(),
        })
    }

    /// Whether an earlier run has taken this inode.
    pub fn contains(&self, inode: u64) -> bool {
        self.earlier.contains(&inode)
    }

    /// Ignores errors, because a full volume must not stop an undo that needs no space.
    pub fn add(&self, inode: u64) {
        let open = || File::options().append(true).create(true).open(&self.path);
        if let Ok(mut file) = self.file.get_or_init(open).as_ref() {
            // The brackets and the leading newline keep a torn line from being read as another inode.
            let _ = file.write_all(format!("\n[{inode}]").as_bytes());
        }
    }
}
