//! The log task of a cluster: its requirements, the commands that start, pause, resume and stop it, and its status.

#[cfg(test)]
mod fixture;
pub mod log;
pub mod preflight;
pub mod status;
pub mod volumes;
