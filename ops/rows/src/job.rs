//! The records of DDL jobs, which are JSON. Source: `pkg/meta/model/{job,job_args,reorg}.go`.

use serde::{Deserialize, Deserializer, de};
use serde_json::Value as Json;

use crate::catalog::{Database, Index, Table, nullable, parse};
use crate::{Error, Result};

macro_rules! job_kinds {
    ($($code:literal $constant:ident $name:literal,)*) => {
        impl JobKind {
            $(#[doc = concat!("The job \"", $name, "\".")]
            pub const $constant: Self = Self($code);)*

            /// What the job does, in a few words. `None` for a kind that this release does not know.
            pub fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($code => Some($name),)*
                    _ => None,
                }
            }
        }
    };
}

/// TiDB's `ActionType`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Deserialize)]
pub struct JobKind(pub u8);

impl JobKind {
    /// Returns whether such a job may fill indexes. Released versions record their method in all parts of a job, also in the others.
    pub fn can_build_indexes(self) -> bool {
        matches!(
            self,
            Self::ADD_INDEX | Self::ADD_PRIMARY_KEY | Self::MODIFY_COLUMN
        )
    }
}

job_kinds! {
    1 CREATE_DATABASE "create database",
    2 DROP_DATABASE "drop database",
    3 CREATE_TABLE "create table",
    4 DROP_TABLE "drop table",
    5 ADD_COLUMN "add column",
    6 DROP_COLUMN "drop column",
    7 ADD_INDEX "add index",
    8 DROP_INDEX "drop index",
    9 ADD_FOREIGN_KEY "add foreign key",
    10 DROP_FOREIGN_KEY "drop foreign key",
    11 TRUNCATE_TABLE "truncate table",
    12 MODIFY_COLUMN "modify column",
    13 REBASE_AUTO_ID "rebase auto id",
    14 RENAME_TABLE "rename table",
    15 SET_DEFAULT_VALUE "set default value",
    16 SHARD_ROW_ID "shard row id",
    17 MODIFY_TABLE_COMMENT "modify table comment",
    18 RENAME_INDEX "rename index",
    19 ADD_TABLE_PARTITION "add table partition",
    20 DROP_TABLE_PARTITION "drop table partition",
    21 CREATE_VIEW "create view",
    22 MODIFY_TABLE_CHARSET_AND_COLLATE "modify table charset and collate",
    23 TRUNCATE_TABLE_PARTITION "truncate table partition",
    24 DROP_VIEW "drop view",
    25 RECOVER_TABLE "recover table",
    26 MODIFY_DATABASE_CHARSET_AND_COLLATE "modify database charset and collate",
    27 LOCK_TABLE "lock table",
    28 UNLOCK_TABLE "unlock table",
    29 REPAIR_TABLE "repair table",
    30 SET_TIFLASH_REPLICA "set tiflash replica",
    31 UPDATE_TIFLASH_REPLICA_STATUS "update tiflash replica status",
    32 ADD_PRIMARY_KEY "add primary key",
    33 DROP_PRIMARY_KEY "drop primary key",
    34 CREATE_SEQUENCE "create sequence",
    35 ALTER_SEQUENCE "alter sequence",
    36 DROP_SEQUENCE "drop sequence",
    37 ADD_COLUMNS "add columns",
    38 DROP_COLUMNS "drop columns",
    39 MODIFY_TABLE_AUTO_ID_CACHE "modify table auto id cache",
    40 REBASE_AUTO_RANDOM_BASE "rebase auto random base",
    41 ALTER_INDEX_VISIBILITY "alter index visibility",
    42 EXCHANGE_TABLE_PARTITION "exchange table partition",
    43 ADD_CHECK_CONSTRAINT "add check constraint",
    44 DROP_CHECK_CONSTRAINT "drop check constraint",
    45 ALTER_CHECK_CONSTRAINT "alter check constraint",
    47 RENAME_TABLES "rename tables",
    48 DROP_INDEXES "drop indexes",
    49 ALTER_TABLE_ATTRIBUTES "alter table attributes",
    50 ALTER_TABLE_PARTITION_ATTRIBUTES "alter table partition attributes",
    51 CREATE_PLACEMENT_POLICY "create placement policy",
    52 ALTER_PLACEMENT_POLICY "alter placement policy",
    53 DROP_PLACEMENT_POLICY "drop placement policy",
    54 ALTER_TABLE_PARTITION_PLACEMENT "alter table partition placement",
    55 MODIFY_DATABASE_DEFAULT_PLACEMENT "modify database default placement",
    56 ALTER_TABLE_PLACEMENT "alter table placement",
    57 ALTER_CACHE_TABLE "alter cache table",
    58 ALTER_TABLE_STATS_OPTIONS "alter table stats options",
    59 ALTER_NO_CACHE_TABLE "alter no cache table",
    60 CREATE_TABLES "create tables",
    61 MULTI_SCHEMA_CHANGE "multi schema change",
    62 FLASHBACK_CLUSTER "flashback cluster",
    63 RECOVER_DATABASE "recover database",
    64 REORGANIZE_PARTITION "reorganize partition",
    65 ALTER_TTL_INFO "alter ttl info",
    67 ALTER_TTL_REMOVE "alter ttl remove",
    68 CREATE_RESOURCE_GROUP "create resource group",
    69 ALTER_RESOURCE_GROUP "alter resource group",
    70 DROP_RESOURCE_GROUP "drop resource group",
    71 ALTER_TABLE_PARTITIONING "alter table partitioning",
    72 REMOVE_PARTITIONING "remove partitioning",
    73 ADD_COLUMNAR_INDEX "add columnar index",
    74 MODIFY_ENGINE_ATTRIBUTE "modify engine attribute",
    75 ALTER_TABLE_MODE "alter table mode",
    76 REFRESH_META "refresh meta",
    78 ALTER_TABLE_AFFINITY "alter table affinity",
    81 CREATE_MASKING_POLICY "create masking policy",
    82 ALTER_MASKING_POLICY "alter masking policy",
    83 DROP_MASKING_POLICY "drop masking policy",
    84 ALTER_TABLE_SET_REGION_SPLIT_POLICY "alter table set region split policy",
}

/// The state of a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub struct JobState(pub i32);

impl JobState {
    /// Returns whether the change is complete: TiDB's states "done" and "synced".
    pub fn has_succeeded(self) -> bool {
        matches!(self.0, 4 | 6)
    }

    /// Returns whether the job has succeeded, or has been canceled or rolled back.
    pub fn is_finished(self) -> bool {
        matches!(self.0, 3..=6)
    }

    /// The state as `ADMIN SHOW DDL JOBS` shows it. `None` for a state that this release does not know.
    pub fn name(self) -> Option<&'static str> {
        const NAMES: [&str; 11] = [
            "none",
            "running",
            "rollingback",
            "rollback done",
            "done",
            "cancelled",
            "synced",
            "cancelling",
            "queueing",
            "paused",
            "pausing",
        ];
        NAMES.get(usize::try_from(self.0).ok()?).copied()
    }
}

/// How a job fills indexes: 0 not at all, 1 and 3 with transactions, 2 by ingesting files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub struct ReorgKind(pub i8);

impl ReorgKind {
    /// The entries are ingested as files, and so are not in the log.
    pub const INGEST: Self = Self(2);
}

/// A DDL job: the value of a [`MetaKey::Job`](crate::keys::MetaKey::Job), or `job_meta` in a row of `mysql.tidb_ddl_job`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Job {
    /// Its id.
    pub id: i64,
    /// What it does.
    #[serde(rename = "type")]
    pub kind: JobKind,
    /// Its state.
    pub state: JobState,
    /// The id of the database.
    pub schema_id: i64,
    /// The id of the table when the job began, or 0.
    pub table_id: i64,
    /// The name of the database, usually in lower case.
    pub schema_name: String,
    /// The name of the table, usually in lower case.
    pub table_name: String,
    /// The statement.
    pub query: String,
    /// When it was submitted.
    pub start_ts: u64,
    /// When it began to run, or 0.
    pub real_start_ts: u64,
    /// The number of rows that it has processed.
    pub row_count: i64,
    /// The version of its arguments: 0 or 1 for a list, 2 for an object.
    pub version: i64,
    /// Its arguments.
    pub raw_args: Json,
    /// Its result.
    #[serde(rename = "binlog", deserialize_with = "nullable")]
    pub history: History,
    /// How it changes data.
    #[serde(deserialize_with = "nullable")]
    pub reorg_meta: ReorgMeta,
    /// Its parts, if it makes several changes.
    #[serde(deserialize_with = "nullable")]
    pub multi_schema_info: MultiSchemaInfo,
}

/// The result of a job.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct History {
    /// The start timestamp of the transaction that finished the job, or 0.
    #[serde(rename = "FinishedTS")]
    pub finished_ts: u64,
    /// The version of the schema after it.
    #[serde(rename = "SchemaVersion")]
    pub schema_version: i64,
    /// The database after it.
    #[serde(rename = "DBInfo")]
    pub database: Option<Database>,
    /// The table after it.
    #[serde(rename = "TableInfo", deserialize_with = "table")]
    pub table: Option<Table>,
    /// The tables after it, if it concerns several.
    #[serde(rename = "MultipleTableInfos", deserialize_with = "tables")]
    pub tables: Vec<Table>,
}

fn table<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Table>, D::Error> {
    Option::deserialize(from)?.map(table_in::<D>).transpose()
}

fn tables<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Table>, D::Error> {
    let records: Vec<Json> = nullable(from)?;
    records.into_iter().map(table_in::<D>).collect()
}

/// A job that cannot be read would put all tables in doubt.
fn table_in<'de, D: Deserializer<'de>>(record: Json) -> Result<Table, D::Error> {
    let outline = |_| Table::parse_or_outline(record.to_string().as_bytes());
    Table::deserialize(&record)
        .or_else(outline)
        .map_err(de::Error::custom)
}

/// How a job changes data.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ReorgMeta {
    /// How it fills indexes.
    #[serde(rename = "reorg_tp")]
    pub kind: ReorgKind,
}

/// The parts of a job that makes several changes.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct MultiSchemaInfo {
    /// The parts.
    #[serde(deserialize_with = "nullable")]
    pub sub_jobs: Vec<SubJob>,
}

/// One of several changes.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct SubJob {
    /// What it does.
    #[serde(rename = "type")]
    pub kind: JobKind,
    /// Its state.
    pub state: JobState,
    /// How it fills indexes.
    #[serde(rename = "reorg_tp")]
    pub reorg_kind: ReorgKind,
    /// Its arguments.
    pub raw_args: Json,
}

impl Job {
    /// Parses the record of a job.
    pub fn parse(json: &[u8]) -> Result<Self> {
        parse(json, "DDL job", |job: &Self| job.id)
    }

    /// Its parts, if it makes several changes.
    pub fn sub_jobs(&self) -> &[SubJob] {
        &self.multi_schema_info.sub_jobs
    }

    /// Returns whether the job or one of its parts ingests files, in any state.
    pub fn ingests(&self) -> bool {
        let parts = self.sub_jobs();
        let is_chosen = self.reorg_meta.kind == ReorgKind::INGEST
            || parts.iter().any(|it| it.reorg_kind == ReorgKind::INGEST);
        is_chosen && (parts.is_empty() || parts.iter().any(|it| it.kind.can_build_indexes()))
    }

    /// The ids of the indexes of the table [`Self::table_id`] that this job filled by ingesting files. Empty unless it has succeeded.
    /// Fails if it ingested and its record does not say what.
    ///
    /// If `MODIFY COLUMN` does not record its indexes, these are all that it can have rebuilt.
    pub fn ingested_indexes(&self) -> Result<Vec<i64>> {
        if !self.state.has_succeeded() || !self.ingests() {
            return Ok(Vec::new());
        }
        if self.kind != JobKind::MULTI_SCHEMA_CHANGE {
            return self.filled_indexes(self.kind, &self.raw_args);
        }
        let mut ids = Vec::new();
        for part in self.sub_jobs() {
            // Old releases record the method only for the whole job.
            let inherits = part.reorg_kind == ReorgKind::default()
                && self.reorg_meta.kind == ReorgKind::INGEST
                && matches!(part.kind, JobKind::ADD_INDEX | JobKind::ADD_PRIMARY_KEY);
            let ingests = part.reorg_kind == ReorgKind::INGEST && part.kind.can_build_indexes();
            if part.state.has_succeeded() && (ingests || inherits) {
                ids.extend(self.filled_indexes(part.kind, &part.raw_args)?);
            }
        }
        ids.sort_unstable();
        ids.dedup();
        Ok(ids)
    }

    /// The indexes that a finished change, which is this job or one of its parts, has filled.
    fn filled_indexes(&self, kind: JobKind, args: &Json) -> Result<Vec<i64>> {
        let is_list = match self.version {
            0 | 1 => true,
            2 => false,
            other => {
                return Err(Error::Unsupported(format!(
                    "version {other} of DDL job {}",
                    self.id
                )));
            }
        };
        let list = |ids: &Json| {
            ids.as_array()?
                .iter()
                .map(Json::as_i64)
                .collect::<Option<Vec<_>>>()
        };
        let ids = match kind {
            JobKind::ADD_INDEX | JobKind::ADD_PRIMARY_KEY if is_list => {
                list(&args[0]).or_else(|| Some(vec![args[0].as_i64()?]))
            }
            JobKind::ADD_INDEX | JobKind::ADD_PRIMARY_KEY => {
                let indexes = args["index_args"].as_array();
                indexes.and_then(|all| all.iter().map(|one| one["index_id"].as_i64()).collect())
            }
            JobKind::MODIFY_COLUMN => list(if is_list {
                &args[2]
            } else {
                &args["new_index_ids"]
            })
            .filter(|ids| !ids.is_empty())
            .or_else(|| self.indexes_of_column(args["column"]["name"]["L"].as_str())),
            JobKind(code) => {
                return Err(Error::Unsupported(format!(
                    "ingestion by DDL job {} of type {code}",
                    self.id
                )));
            }
        };
        ids.filter(|ids| !ids.is_empty()).ok_or_else(|| {
            Error::Malformed(format!(
                "DDL job {} does not record the indexes that it ingested",
                self.id
            ))
        })
    }

    /// The indexes with a column after this job, or all if the column is not known. A `MODIFY COLUMN` that rebuilds indexes without
    /// rewriting rows does not record their ids.
    fn indexes_of_column(&self, column: Option<&str>) -> Option<Vec<i64>> {
        let table = self.history.table.as_ref()?;
        let has_column = |index: &&Index| {
            column.is_none_or(|name| index.columns.iter().any(|part| part.name.lower == name))
        };
        let has_entries = |index: &&Index| !(index.is_primary && table.is_clustered());
        Some(
            table
                .indexes
                .iter()
                .filter(has_column)
                .filter(has_entries)
                .map(|index| index.id)
                .collect(),
        )
    }
}
