//! How JuiceFS stores a volume in TiKV and in its bucket. No other crate knows these layouts. Nothing here does I/O.
//!
//! | module | contents |
//! |---|---|
//! | [`ranges`] | which keys belong to a volume, and the keys that identify one |
//! | [`keys`] | the keys and values of files and folders |
//! | [`slices`] | the objects that hold the contents of a file |
//! | [`setting`] | the settings of a volume, and the URL of its bucket |
//! | [`stand_in`] | a volume whose files are named by numbers, to read contents by their slices |
//! | [`guard`] | the keys that keep a restored volume from deleting shared objects |
//! | [`quota`] | the quotas of folders |
//! | [`acl`] | access control lists |
//! | [`path`] | paths, which are bytes, and their text form |

pub mod acl;
pub mod guard;
pub mod keys;
pub mod path;
pub mod quota;
pub mod ranges;
mod s3_address;
pub mod setting;
pub mod slices;
pub mod stand_in;
