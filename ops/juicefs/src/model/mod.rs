//! A JuiceFS volume in an archive. Everything else in this crate reads volumes through this module.
//!
//! | module | contents |
//! |---|---|
//! | [`volumes`] | the volumes among some keys |
//! | [`tree`] | files and folders at a point in time, from the root down |
//! | [`forest`] | several files and folders, each at its own point in time |
//! | [`names`] | the paths of an inode, from the inode up |
//! | [`objects`] | the objects that hold the contents of files |
//! | [`lifetimes`] | when each path existed |
//! | [`lookup`] | the stored path for a typed one |
//! | [`mounts`] | where volumes are mounted on this machine |
//! | [`spelling`] | names that differ only in their Unicode form |
//! | [`saves`] | the versions of a file |

pub mod forest;
pub mod lifetimes;
pub mod lookup;
pub mod mounts;
mod name_index;
pub mod names;
pub mod objects;
mod renames;
pub mod saves;
pub mod spelling;
pub mod tree;
pub mod volumes;

use pitr_failure::{Code, Failure};
use pitr_volume::path::VolumePath;

/// The folder that a recovery has in its destination, which may be in the volume. Searches ignore it.
pub const RECOVERY_FOLDER: &str = ".tikv-pitr-recover";

/// Deeper folders are taken for a loop.
pub(crate) const MAX_DEPTH: usize = 10_000;

/// Adds the likely cause to the message that a path was not found. The encoding cannot be guessed, because a name may be any bytes.
pub(crate) fn with_encoding_hint(what: String, path: &VolumePath) -> String {
    if str::from_utf8(path.as_bytes()).is_ok() {
        return what;
    }
    format!(
        "{what}. The path is not valid UTF-8: if it is in a legacy encoding, convert it, for example with `iconv -f GBK -t UTF-8`"
    )
}

pub(crate) fn damaged(what: &str, inode: u64) -> Failure {
    let what = format!("the metadata of the volume is damaged: {what} of inode {inode}");
    Failure::new(Code::ArchiveDamaged, what)
        .action("choose another point in time; `juicefs fsck` checks the live volume")
}

fn too_many_changes(path: &VolumePath, limit: usize) -> Failure {
    Failure::new(
        Code::BadTime,
        format!("{path} has changed more than {limit} times in that interval"),
    )
    .action("search a shorter interval with `--since` and `--until`")
}
