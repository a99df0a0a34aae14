//! Tests of the public interface.
#![allow(clippy::unwrap_used, clippy::panic)]

mod create;
mod properties;
mod recorded;
mod records;
mod rows;
mod support;
mod text;
