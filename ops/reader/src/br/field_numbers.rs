//! The numbers of the protobuf fields that are [read in parts](super::fields).

// `backup.BackupMeta`
pub(super) const CLUSTER_ID: u32 = 1;
pub(super) const FILES: u32 = 4;
pub(super) const START_VERSION: u32 = 5;
pub(super) const END_VERSION: u32 = 6;
pub(super) const SCHEMAS: u32 = 7;
pub(super) const IS_RAW_KV: u32 = 8;
pub(super) const LAYOUT: u32 = 12;
pub(super) const FILE_INDEX: u32 = 13;
pub(super) const SCHEMA_INDEX: u32 = 14;
pub(super) const DDL_INDEX: u32 = 16;
pub(super) const API_VERSION: u32 = 18;
pub(super) const IS_TXN_KV: u32 = 21;
pub(super) const MODE: u32 = 23;
pub(super) const BACKUP_SCHEMA_VERSION: u32 = 26;

// `backup.MetaFile`
pub(super) const META_FILES: u32 = 1;
pub(super) const DATA_FILES: u32 = 2;
pub(super) const LEAF_SCHEMAS: u32 = 3;
