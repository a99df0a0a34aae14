//! From closed slices to stored bytes, on a bounded pool of workers.
//!
//! Small slices wait as plaintext and are compressed after the seal, large ones as soon as they are
//! closed. `Encoders` hands a slice to a worker, and the result comes back to whoever assembles
//! the generation. Memory does not grow on the way: the reservation of the plaintext covers the
//! compression and shrinks to what is left.
//!
//! No slice is compressed while it grows. Ten thousand regions cannot have a zstd stream of 1.4 MB each, and
//! a stream is slow: libzstd copies its input into a ring buffer and looks for matches across the buffer's
//! ends, and the tables of several streams push each other out of the cache. In profiles that took about a
//! fifth more CPU time per byte than one call over a whole slice.

mod stored;
mod tools;
mod worker;

pub use stored::StoredSlice;
pub(crate) use stored::{Body, Closed, Pieces, Place};
pub(crate) use tools::Tools;
pub(crate) use worker::{EncodeResult, Encoders};

#[cfg(test)]
mod property_tests;
