//! The contents of files of a JuiceFS volume: its bucket has them, and the archive knows which objects belonged to a file at each moment.
//!
//! | module | |
//! |---|---|
//! | [`bucket`] | opens the bucket that a volume's settings name |
//! | [`blocks`] | names of the objects of a file |
//! | [`check`] | which files of a moment could still be read |
//! | [`trial`] | whether deleted objects can be shown again there, tried with one of our own |
//! | [`undelete`] | shows contents again that were deleted |
//! | [`records`] | which ones that were, written down in the bucket |
//! | [`hide`] | hides exactly these again |
//! | [`kept`] | for how long contents can come back that are deleted now |

pub mod blocks;
pub mod bucket;
pub mod check;
pub mod hide;
pub mod kept;
mod records;
pub mod trial;
pub mod undelete;
