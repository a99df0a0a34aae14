//! Archives that a real TiKV wrote, read and rebuilt through the public API.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod archive;
mod br_restore;
mod golden;
mod tables;
