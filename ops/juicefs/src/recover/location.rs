//! What `--to` means for a single folder or file, and for several paths.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::Request;

/// Where a recovery writes.
pub(super) struct Location {
    /// Gets the work directory.
    pub dir: PathBuf,
    /// The single folder or file itself. With several paths, it stands for the root of the volume.
    pub top: PathBuf,
}

impl Location {
    /// A folder becomes the destination. So does a file, if that is an existing file, or is new and has the typed name.
    /// Otherwise the file gets the `stored` name, which may be in another Unicode form.
    pub fn of(request: &Request, is_folder: bool, stored: Option<&[u8]>) -> Self {
        let to = &request.destination;
        let Some(name) = request
            .selection
            .single()
            .and_then(|path| path.names().pop())
            .filter(|_| !is_folder)
            .map(OsStr::from_bytes)
        else {
            return Location {
                dir: to.clone(),
                top: to.clone(),
            };
        };
        let has_name = to
            .as_os_str()
            .as_bytes()
            .rsplit(|byte| *byte == b'/')
            .next()
            == Some(name.as_bytes());
        if to.is_dir() || !has_name && to.symlink_metadata().is_err() {
            return Location {
                dir: to.clone(),
                top: to.join(stored.map_or(name, OsStr::from_bytes)),
            };
        }
        let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
        Location {
            dir: parent.unwrap_or(Path::new(".")).to_owned(),
            top: to.clone(),
        }
    }
}
