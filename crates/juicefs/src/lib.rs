//! The files of JuiceFS volumes at past points in time, on top of [`pitr_operations::past`]. Backups and restores need none of this: they
//! know only which keys belong to a volume ([`pitr_operations::juicefs`]).
//!
//! | module | what it does |
//! |---|---|
//! | [`folder_paths`] | the paths of inodes, and the inodes of paths |
//! | [`diff`] | what changed between two points in time |
//! | [`deleted_folder`], [`folder_deletions`] | when a deleted folder was last complete |
//! | [`contents`] | checks the objects of files in the volume's bucket, and undeletes them |

pub mod contents;
pub mod deleted_folder;
pub mod diff;
pub mod folder_deletions;
pub mod folder_paths;
