//! Implementations of every public trait of the libraries, as each release defined it. They stand for the code of library users:
//! if one stops compiling, fix the library.
//!
//! A `Minimal` type has only the required methods, and breaks if a method becomes required. A `Complete` type overrides all provided
//! methods too, and breaks if one of them is changed or removed. A module uses only what its own release had.

#[macro_use]
mod grpc_server;

pub mod release_014bde40;
pub mod release_41c4b89;
pub mod release_4f1170cf;
pub mod release_b4ca147;
pub mod release_dc991dcd;
pub mod release_f2dccb1b;
