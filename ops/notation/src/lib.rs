//! Times, key ranges, sizes and counts, as users write and read them.

pub mod plural;
pub mod ranges;
pub mod size;
pub mod time;
