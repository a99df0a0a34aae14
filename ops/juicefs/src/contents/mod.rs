//! The contents of files of a JuiceFS volume: its bucket has them, and the archive knows which objects belonged to a file at each moment.
//!
//! | module | |
//! |---|---|
//! | [`bucket`] | the objects of a volume |
//! | [`check`] | which files of a moment could still be read |
//! | [`trial`] | whether deleted objects can be shown again there, tried with one of our own |
//! | [`undelete`] | shows contents again that were deleted |
//! | [`records`] | which ones that were, written down in the bucket |
//! | [`hide`] | hides exactly these again |

pub mod bucket;
pub mod check;
pub mod hide;
pub(crate) mod records;
pub mod trial;
pub mod undelete;
