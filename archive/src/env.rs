//! The environment of the embedder.

pub use pitr_env::Env;
