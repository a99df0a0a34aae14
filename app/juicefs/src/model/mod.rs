//! A JuiceFS volume in an archive. Everything else in this crate reads volumes through this module.
//!
//! | module | contents |
//! |---|---|
//! | [`volumes`] | the volumes among some keys |
//! | [`tree`] | files and folders at a point in time, from the root down |
//! | [`names`] | the paths of an inode, from the inode up |
//! | [`objects`] | the objects that hold the contents of files |
//! | [`events`] | what happened below a path between two points in time |
//! | [`lifetimes`] | when each path existed |
//! | [`saves`] | the versions of a file |

pub mod events;
pub mod lifetimes;
mod name_index;
pub mod names;
pub mod objects;
pub mod saves;
pub mod tree;
pub mod volumes;

use pitr_failure::{Code, Failure};
use pitr_volume::path::VolumePath;

/// Deeper folders are taken for a loop.
const MAX_DEPTH: usize = 10_000;

fn damaged(what: &str, inode: u64) -> Failure {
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
