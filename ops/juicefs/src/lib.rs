//! The files of JuiceFS volumes at past points in time, on top of [`pitr_queries`]. Backups and restores need none of this: they
//! know only which keys belong to a volume ([`pitr_volume::ranges`]).
//!
//! | module | what it does |
//! |---|---|
//! | [`model`] | reads a volume: its tree, the paths of an inode, the objects of a file |
//! | [`diff`] | what changed between two points in time |
//! | [`search`] | paths by a pattern, and the versions of a path |
//! | [`bursts`] | bursts of destructive changes, and which of them is the accident |
//! | [`folder_deletions`] | an estimate of when a deleted folder was last complete, from single records of the log, for `archive find` |
//! | [`contents`] | checks the objects of files in the volume's bucket, and undeletes them |
//! | [`restored`] | checks that the files of a restored or promoted volume have their contents |
//! | [`recover`] | copies a folder of the past to a directory |
//! | [`undo`] | takes back a burst in the live volume, through a mount |

pub mod bursts;
pub mod contents;
pub mod diff;
pub mod folder_deletions;
pub mod model;
pub mod recover;
pub mod restored;
pub mod search;
pub mod undo;
