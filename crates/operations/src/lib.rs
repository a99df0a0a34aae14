//! What an operator can ask for, as functions with typed reports and typed errors.
//!
//! | module | what it does |
//! |---|---|
//! | [`log`], [`pause_key`] | starts, pauses, resumes and stops the log of a task; who paused one, and why |
//! | [`backup`], [`base`] | takes a snapshot; finds those from which a restore begins |
//! | [`restore`], [`scan`] | an archive into a cluster; what a cluster shows at one ts |
//! | [`cluster`], [`storage`], [`archive`] | opens what an operation works on |
//! | [`recovery_window`] | decides which moments of an archive can be restored |
//! | [`last_proof`] | what the last look at an archive found |
//! | [`completeness`], [`past_log`] | whether an archive holds everything, and what is missing; what went past its log |
//! | [`task_state`] | where a task stands, on one store and on all |
//! | [`members`], [`sidecar_status`], [`pages`] | who serves which store, and what it says about itself |
//! | [`volumes`], [`folder_deletions`] | the JuiceFS volumes of a cluster; when a deleted folder was whole |
//! | [`ranges`], [`time`], [`source`] | what people type |
//! | [`rounded`] | timestamps that another program rounded |
//! | [`preflight`], [`juicefs`], [`raw_keys`], [`own_log_backup`], [`advancer`] | what a log needs, and `check` |
//! | [`reachability`] | which TiKVs accept connections |
//! | [`foreign_imports`] | what BR and TiDB Lightning wrote past a log |
//! | [`gc_holds`], [`lost_history`] | the GC safepoints of a task; how a log continues that GC has overtaken |
//! | [`status`], [`protection`] | a cluster on one page; whether what is written now is in a log |
//! | [`codes`], [`failure`] | errors and exit codes |
//!
//! The daemon and the command line are thin faces of it. Nothing here prints or owns a runtime.

pub mod advancer;
pub mod archive;
pub mod archive_cost;
mod authority;
pub mod backup;
pub mod base;
pub mod cluster;
pub mod codes;
pub mod completeness;
pub mod contents;
pub mod derived_snapshot;
pub mod diagnose;
pub mod encrypted;
pub mod failure;
pub mod folder_deletions;
pub mod foreign_imports;
pub mod gc_holds;
pub mod holds;
pub mod juicefs;
pub mod juicefs_keys;
pub mod last_proof;
pub mod log;
pub mod lost_history;
pub mod members;
pub mod own_log_backup;
pub mod pages;
pub mod past;
pub mod past_log;
pub mod pause_key;
pub mod preflight;
pub mod protection;
pub mod ranges;
pub mod raw_keys;
pub mod reachability;
pub mod recovery_window;
pub mod restore;
pub mod restore_time;
pub mod retention;
pub mod rounded;
pub mod scan;
pub mod sidecar_status;
pub mod snapshot_export;
pub mod snapshot_folders;
pub mod source;
pub mod status;
pub mod storage;
pub mod task_state;
pub mod time;
pub mod verification;
pub mod volumes;

pub use pitr_authority::process;
pub use source::Source;
