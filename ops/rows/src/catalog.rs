//! The records of databases and tables, which are JSON. Source: `pkg/meta/model`.
//!
//! Parsing accepts every record that is well formed, so that any table can be listed. What cannot be decoded or written as SQL is
//! refused by [`Decoder::new`](crate::row::Decoder::new) and in [`create`](crate::create).

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;

use crate::job::JobKind;
use crate::keys::{Counter, MetaKey};
use crate::kind::{Kind, code};
use crate::{Error, Result};

/// Go writes an empty list as `null`.
pub(crate) fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

pub(crate) fn parse<T: DeserializeOwned>(json: &[u8], what: &str, id: fn(&T) -> i64) -> Result<T> {
    let malformed =
        |why: String| Error::Malformed(format!("the record of a {what} is malformed: {why}"));
    let record = serde_json::from_slice(json).map_err(|error| malformed(error.to_string()))?;
    if id(&record) == 0 {
        return Err(malformed("it has no id".into()));
    }
    Ok(record)
}

/// The state of an object during online DDL.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub struct State(pub u8);

impl State {
    /// Statements can use the object.
    pub const PUBLIC: Self = Self(5);

    /// Returns whether statements can use the object.
    pub fn is_public(self) -> bool {
        self == Self::PUBLIC
    }
}

/// A name. TiDB compares names in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(from = "StoredName")]
pub struct Name {
    /// As it was typed.
    pub original: String,
    /// In lower case.
    pub lower: String,
}

/// TiDB accepts both forms.
#[derive(Deserialize)]
#[serde(untagged)]
enum StoredName {
    Both {
        #[serde(rename = "O", default)]
        original: String,
        #[serde(rename = "L", default)]
        lower: String,
    },
    Plain(String),
}

impl From<StoredName> for Name {
    fn from(stored: StoredName) -> Self {
        match stored {
            StoredName::Both { original, lower } => Name { original, lower },
            StoredName::Plain(name) => Name::new(&name),
        }
    }
}

impl Name {
    /// Returns the name that TiDB stores for `name`.
    pub fn new(name: &str) -> Self {
        // Go maps each character to one character, regardless of its neighbors.
        let lower = name.chars().filter_map(|c| c.to_lowercase().next());
        Self {
            original: name.to_owned(),
            lower: lower.collect(),
        }
    }

    /// The name as it was typed.
    pub fn as_str(&self) -> &str {
        &self.original
    }

    /// Returns whether TiDB takes `name` for this name.
    pub fn matches(&self, name: &str) -> bool {
        self.original == name || self.lower == Self::new(name).lower
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.original)
    }
}

/// TiDB's `DBInfo`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Database {
    /// Its id.
    pub id: i64,
    /// Its name.
    #[serde(rename = "db_name")]
    pub name: Name,
    /// The default character set.
    pub charset: String,
    /// The default collation.
    pub collate: String,
    /// Its state.
    pub state: State,
    /// The default placement policy.
    #[serde(rename = "policy_ref_info")]
    pub placement: Option<Placement>,
}

impl Database {
    /// Parses the value of a [`MetaKey::Database`], or the database of a schema in a backup of BR.
    pub fn parse(json: &[u8]) -> Result<Self> {
        parse(json, "database", |database: &Self| database.id)
    }
}

/// TiDB's `TableInfo`: a table, a view or a sequence.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Table {
    /// Its id.
    pub id: i64,
    /// Its name.
    pub name: Name,
    /// Its state.
    pub state: State,
    /// The version of this record.
    pub version: u16,
    /// The default character set.
    pub charset: String,
    /// The default collation.
    pub collate: String,
    /// Its comment.
    pub comment: String,
    /// All columns, in any state: see [`Self::visible_columns`].
    #[serde(rename = "cols", deserialize_with = "nullable")]
    pub columns: Vec<Column>,
    /// All indexes, in any state. An integer primary key that is the handle is not among them.
    #[serde(rename = "index_info", deserialize_with = "nullable")]
    pub indexes: Vec<Index>,
    /// Its foreign keys.
    #[serde(rename = "fk_info", deserialize_with = "nullable")]
    pub foreign_keys: Vec<ForeignKey>,
    /// Its `CHECK` constraints.
    #[serde(rename = "constraint_info", deserialize_with = "nullable")]
    pub checks: Vec<Check>,
    /// The handle is the integer primary key.
    pub pk_is_handle: bool,
    /// The handle consists of the columns of the primary index.
    pub is_common_handle: bool,
    /// The version of the encoding of such a handle.
    pub common_handle_version: u16,
    /// See [`Self::partitions`].
    pub partition: Option<Partitioning>,
    /// Set for a view.
    pub view: Option<View>,
    /// Set for a sequence.
    pub sequence: Option<Sequence>,
    /// In a backup of BR, the next value of a counter: see [`Counters::of_backup`].
    pub auto_inc_id: i64,
    /// Likewise.
    pub auto_inc_id_extra: i64,
    /// Likewise.
    pub auto_rand_id: i64,
    /// `AUTO_ID_CACHE`, or 0.
    pub auto_id_cache: i64,
    /// The database that holds the counters after a move, or 0.
    pub old_schema_id: i64,
    /// The shard bits of `AUTO_RANDOM`, or 0.
    pub auto_random_bits: u64,
    /// The range bits of `AUTO_RANDOM`, or 0.
    pub auto_random_range_bits: u64,
    /// `SHARD_ROW_ID_BITS`.
    #[serde(rename = "ShardRowIDBits")]
    pub shard_row_id_bits: u64,
    /// `PRE_SPLIT_REGIONS`.
    pub pre_split_regions: u64,
    /// `COMPRESSION`.
    pub compression: String,
    /// 1 for a global temporary table.
    pub temp_table_type: u8,
    /// 1 for a cached table.
    pub cache_table_status: u8,
    /// Its placement policy.
    #[serde(rename = "policy_ref_info")]
    pub placement: Option<Placement>,
    /// When its rows expire.
    #[serde(rename = "ttl_info")]
    pub ttl: Option<Ttl>,
    /// `AFFINITY`.
    pub affinity: Option<Affinity>,
    /// Its replicas in TiFlash.
    pub tiflash_replica: Option<Json>,
    /// `SPLIT BETWEEN`.
    pub table_split_policy: Option<Json>,
    /// Set if deleted rows stay in the table.
    pub softdelete_info: Option<Json>,
    /// Rows have hidden columns for replication in both directions.
    pub is_active_active: bool,
    /// The start timestamp of the transaction that wrote this record.
    pub update_timestamp: u64,
    /// Why only its id, name and state are known: see [`Self::parse_or_outline`].
    #[serde(skip)]
    pub unreadable: Option<String>,
}

#[derive(Deserialize)]
struct Outline {
    id: i64,
    name: Name,
    state: State,
}

impl Table {
    /// Parses the value of a [`MetaKey::Table`], or the table of a schema in a backup of BR.
    pub fn parse(json: &[u8]) -> Result<Self> {
        parse(json, "table", |table: &Self| table.id)
    }

    /// Like [`Self::parse`], but a record that has at least an id, a name and a state is accepted, so that it does not prevent the use
    /// of other tables. Its own rows and its definition are refused.
    pub fn parse_or_outline(json: &[u8]) -> Result<Self> {
        Self::parse(json).or_else(|error| match parse(json, "table", |it: &Outline| it.id) {
            Ok(Outline { id, name, state }) => Ok(Table {
                id,
                name,
                state,
                unreadable: Some(error.to_string()),
                ..Table::default()
            }),
            Err(_) => Err(error),
        })
    }

    /// The placement policies that it and its partitions refer to.
    pub fn policies(&self) -> impl Iterator<Item = &Name> {
        let of_partitions = self.partitions().iter().flat_map(|it| &it.placement);
        let all = self.placement.iter().chain(of_partitions);
        all.map(|policy| &policy.name)
    }

    /// Returns `false` for a view and for a sequence.
    pub fn has_rows(&self) -> bool {
        self.view.is_none() && self.sequence.is_none()
    }

    /// The partitions of the definition. Empty if the table is not partitioned.
    pub fn partitions(&self) -> &[Partition] {
        match &self.partition {
            Some(partitioning) if partitioning.enable => &partitioning.definitions,
            _ => &[],
        }
    }

    /// The ids under which `SELECT` finds the rows: those of the partitions, or that of the table. Empty without [`Self::has_rows`].
    pub fn physical_ids(&self) -> Vec<i64> {
        let mut ids = self.writable_ids();
        // The first step of `DROP PARTITION` hides partitions that are still defined. Other jobs read theirs until they replace them.
        if let Some(partitioning) = &self.partition
            && partitioning.ddl_action == Some(JobKind::DROP_TABLE_PARTITION)
        {
            let dropping = &partitioning.dropping_definitions;
            ids.retain(|id| dropping.iter().all(|partition| partition.id != *id));
        }
        ids
    }

    /// [`Self::physical_ids`], and those of hidden partitions to which a server with the previous schema can still commit.
    pub fn writable_ids(&self) -> Vec<i64> {
        match self.partitions() {
            _ if !self.has_rows() => Vec::new(),
            [] => vec![self.id],
            partitions => partitions.iter().map(|partition| partition.id).collect(),
        }
    }

    /// The columns of `SELECT *`, in its order.
    pub fn visible_columns(&self) -> Vec<&Column> {
        let is_visible = |column: &&Column| column.state.is_public() && !column.hidden;
        let mut columns: Vec<_> = self.columns.iter().filter(is_visible).collect();
        columns.sort_by_key(|column| column.offset);
        columns
    }

    /// The column of a part of an index.
    pub fn column_of(&self, part: &IndexColumn) -> Result<&Column> {
        let column = self
            .columns
            .iter()
            .find(|column| column.offset == part.offset);
        column.ok_or_else(|| {
            Error::Malformed(format!(
                "an index refers to the missing column {:?}",
                part.name.original
            ))
        })
    }

    /// The public primary index. See [`Self::indexes`].
    pub fn primary_index(&self) -> Option<&Index> {
        self.indexes
            .iter()
            .find(|index| index.is_primary && index.state.is_public())
    }

    /// The columns of the primary key, clustered or not, in its order. Empty if there is none.
    pub fn primary_key(&self) -> Result<Vec<&Column>> {
        if self.pk_is_handle {
            let is_key = |column: &&Column| column.is_primary_key() && column.state.is_public();
            let column = self.columns.iter().find(is_key);
            let missing = || Error::Malformed("the column of the primary key is missing".into());
            return Ok(vec![column.ok_or_else(missing)?]);
        }
        let parts = self
            .primary_index()
            .into_iter()
            .flat_map(|index| &index.columns);
        parts.map(|part| self.column_of(part)).collect()
    }

    /// Returns whether the handle is the primary key, and not `_tidb_rowid`.
    pub fn is_clustered(&self) -> bool {
        self.pk_is_handle || self.is_common_handle
    }

    /// The counter that `AUTO_INCREMENT` uses.
    pub fn auto_increment_counter(&self) -> Counter {
        if self.version >= 5 && self.auto_id_cache == 1 {
            Counter::AutoIncrement
        } else {
            Counter::RowId
        }
    }

    /// The key of a counter of this table, which is now in `database`.
    pub fn counter_key(&self, database: i64, counter: Counter) -> MetaKey {
        let database = if self.old_schema_id == 0 {
            database
        } else {
            self.old_schema_id
        };
        MetaKey::Counter {
            database,
            table: self.id,
            counter,
        }
    }
}

/// The stored values of the counters of a table. `None` if a counter has no record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters([Option<i64>; 4]);

impl Counters {
    /// The counters that BR has put into a table of a backup.
    pub fn of_backup(table: &Table) -> Self {
        let stored = |next: i64| (next != 0).then(|| next.wrapping_sub(1));
        let mut counters = Self::default();
        if table.sequence.is_some() {
            counters.set(Counter::Sequence, Some(table.auto_inc_id.wrapping_sub(1)));
        } else {
            counters.set(Counter::RowId, stored(table.auto_inc_id_extra));
            counters.set(table.auto_increment_counter(), stored(table.auto_inc_id));
            counters.set(Counter::AutoRandom, stored(table.auto_rand_id));
        }
        counters
    }

    /// Returns the stored value of a counter.
    pub fn get(&self, counter: Counter) -> Option<i64> {
        self.0[counter as usize]
    }

    /// Sets the stored value of a counter.
    pub fn set(&mut self, counter: Counter, value: Option<i64>) {
        self.0[counter as usize] = value;
    }
}

/// TiDB's `ColumnInfo`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Column {
    /// Its id, by which rows refer to it.
    pub id: i64,
    /// Its name.
    pub name: Name,
    /// Its position in the table.
    pub offset: i64,
    /// Its state.
    pub state: State,
    /// It holds the expression of an index.
    pub hidden: bool,
    /// Its type.
    #[serde(rename = "type")]
    pub field_type: FieldType,
    /// Its future type, during `MODIFY COLUMN`.
    pub changing_type: Option<FieldType>,
    /// Its value in rows that are older than the column.
    pub origin_default: Json,
    /// The same for `BIT`, in base64.
    pub origin_default_bit: Option<String>,
    /// Its `DEFAULT`.
    pub default: Json,
    /// The same for `BIT`, in base64.
    pub default_bit: Option<String>,
    /// The default is an expression.
    pub default_is_expr: bool,
    /// The expression of a generated column, as SQL.
    #[serde(rename = "generated_expr_string")]
    pub generated_expr: String,
    /// The generated column is `STORED`.
    pub generated_stored: bool,
    /// Its comment.
    pub comment: String,
    /// The version of this record.
    pub version: u64,
}

impl Column {
    /// Returns whether it is generated, and so cannot be assigned.
    pub fn is_generated(&self) -> bool {
        !self.generated_expr.is_empty()
    }

    /// Returns whether it is generated and not stored.
    pub fn is_virtual(&self) -> bool {
        self.is_generated() && !self.generated_stored
    }

    /// Returns whether it is `NOT NULL`.
    pub fn is_not_null(&self) -> bool {
        self.field_type.flag & 1 != 0
    }

    /// Returns whether it is part of the primary key.
    pub fn is_primary_key(&self) -> bool {
        self.field_type.flag & 2 != 0
    }

    /// Returns whether it is `UNSIGNED`.
    pub fn is_unsigned(&self) -> bool {
        self.field_type.flag & 32 != 0
    }

    /// Returns whether it is `ZEROFILL`.
    pub fn is_zerofill(&self) -> bool {
        self.field_type.flag & 64 != 0
    }

    /// Returns whether it is `AUTO_INCREMENT`.
    pub fn is_auto_increment(&self) -> bool {
        self.field_type.flag & 512 != 0
    }

    /// Returns whether it has no default, not even `NULL`.
    pub fn has_no_default(&self) -> bool {
        self.field_type.flag & 4096 != 0
    }

    /// Returns whether a default of this binary column seems to have lost bytes. TiDB stores it as JSON, which replaces each byte that
    /// is not UTF-8 with U+FFFD, and then uses the result.
    pub fn has_lossy_default(&self) -> bool {
        let is_lossy = |default: &Json| {
            let text = default.as_str();
            text.is_some_and(|text| text.contains(char::REPLACEMENT_CHARACTER))
        };
        matches!(Kind::of(self), Ok(Kind::Binary))
            && (is_lossy(&self.origin_default) || is_lossy(&self.default))
    }

    /// Returns whether it is a `BIT`.
    pub fn is_bit(&self) -> bool {
        matches!(Kind::of(self), Ok(Kind::Bit(_)))
    }

    /// Returns whether it is `JSON`.
    pub fn is_json(&self) -> bool {
        matches!(Kind::of(self), Ok(Kind::Json))
    }

    /// Returns whether it is a `TIMESTAMP`, whose text depends on the time zone.
    pub fn is_timestamp(&self) -> bool {
        self.field_type.code == code::TIMESTAMP
    }

    /// Returns whether it is `ON UPDATE CURRENT_TIMESTAMP`.
    pub fn is_on_update_now(&self) -> bool {
        self.field_type.flag & 8192 != 0
    }
}

/// The type of a column.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct FieldType {
    /// MySQL's code of the type.
    #[serde(rename = "Tp")]
    pub code: u8,
    /// MySQL's flags: see the methods of [`Column`].
    #[serde(rename = "Flag")]
    pub flag: u64,
    /// The length or precision, or -1.
    #[serde(rename = "Flen")]
    pub length: i64,
    /// The number of fractional digits, or -1.
    #[serde(rename = "Decimal")]
    pub decimals: i64,
    /// The character set.
    #[serde(rename = "Charset")]
    pub charset: String,
    /// The collation.
    #[serde(rename = "Collate")]
    pub collate: String,
    /// The members of an `ENUM` or a `SET`.
    #[serde(rename = "Elems", deserialize_with = "nullable")]
    pub members: Vec<String>,
    /// It is the type of a multi-valued index.
    #[serde(rename = "Array")]
    pub is_array: bool,
}

/// TiDB's `IndexInfo`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Index {
    /// Its id.
    pub id: i64,
    /// Its name.
    #[serde(rename = "idx_name")]
    pub name: Name,
    /// Its state.
    pub state: State,
    /// Its parts: see [`Table::column_of`].
    #[serde(rename = "idx_cols", deserialize_with = "nullable")]
    pub columns: Vec<IndexColumn>,
    /// Its comment.
    pub comment: String,
    /// TiDB's code of its algorithm.
    pub index_type: i64,
    /// It is the primary key.
    pub is_primary: bool,
    /// It is unique.
    pub is_unique: bool,
    /// The optimizer ignores it.
    pub is_invisible: bool,
    /// It spans all partitions.
    pub is_global: bool,
    /// The condition of a partial index, as SQL.
    #[serde(
        rename = "condition_expr_string",
        alias = "partial_condition_expr_string"
    )]
    pub condition: String,
    /// Set for a vector index, which is in TiFlash.
    pub vector_index: Option<VectorIndex>,
    /// Set for an inverted index, which is in TiFlash.
    pub inverted_index: Option<Json>,
    /// Set for a full-text index, which is in TiFlash.
    pub full_text_index: Option<Json>,
    /// `SPLIT BETWEEN`.
    pub region_split_policy: Option<Json>,
}

/// A part of an index.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct IndexColumn {
    /// The name of the column.
    pub name: Name,
    /// The offset of the column.
    pub offset: i64,
    /// The length of the prefix, or -1 for the whole value.
    pub length: i64,
}

/// The options of a vector index.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct VectorIndex {
    /// `L2` or `COSINE`.
    pub distance_metric: String,
}

/// TiDB's `FKInfo`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ForeignKey {
    /// Its name.
    #[serde(rename = "fk_name")]
    pub name: Name,
    /// Its state.
    pub state: State,
    /// The referring columns.
    #[serde(rename = "cols", deserialize_with = "nullable")]
    pub columns: Vec<Name>,
    /// The database of the parent table.
    pub ref_schema: Name,
    /// The parent table.
    pub ref_table: Name,
    /// The columns of the parent table.
    #[serde(rename = "ref_cols", deserialize_with = "nullable")]
    pub ref_columns: Vec<Name>,
    /// TiDB's code of the action, or 0.
    pub on_delete: i64,
    /// Likewise.
    pub on_update: i64,
    /// 0 if it is from a release that did not enforce foreign keys.
    pub version: i64,
}

/// A `CHECK` constraint.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Check {
    /// Its name.
    #[serde(rename = "constraint_name")]
    pub name: Name,
    /// Its state.
    pub state: State,
    /// Its condition, as SQL.
    #[serde(rename = "expr_string")]
    pub expr: String,
    /// It is enforced.
    pub enforced: bool,
}

/// TiDB's `PartitionInfo`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Partitioning {
    /// The table is partitioned.
    pub enable: bool,
    /// 1 `RANGE`, 2 `HASH`, 3 `LIST`, 4 `KEY`; 0 while partitioning is added or removed.
    #[serde(rename = "type")]
    pub kind: i64,
    /// The expression, as SQL.
    pub expr: String,
    /// The columns, if there is no expression.
    #[serde(deserialize_with = "nullable")]
    pub columns: Vec<Name>,
    /// It was declared as `KEY ()`.
    pub is_empty_columns: bool,
    /// Its partitions: see [`Table::physical_ids`].
    #[serde(deserialize_with = "nullable")]
    pub definitions: Vec<Partition>,
    /// The partitions that a running job adds.
    #[serde(deserialize_with = "nullable")]
    pub adding_definitions: Vec<Partition>,
    /// The partitions that a running job removes.
    #[serde(deserialize_with = "nullable")]
    pub dropping_definitions: Vec<Partition>,
    /// The kind of that job.
    pub ddl_action: Option<JobKind>,
}

/// One partition.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Partition {
    /// Its physical id.
    pub id: i64,
    /// Its name.
    pub name: Name,
    /// Its upper bound, as SQL.
    #[serde(deserialize_with = "nullable")]
    pub less_than: Vec<String>,
    /// Its values, as SQL.
    #[serde(deserialize_with = "nullable")]
    pub in_values: Vec<Vec<String>>,
    /// Its comment.
    pub comment: String,
    /// Its placement policy.
    #[serde(rename = "policy_ref_info")]
    pub placement: Option<Placement>,
}

/// A reference to a placement policy.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// The name of the policy.
    pub name: Name,
}

/// The `AFFINITY` of a table.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Affinity {
    /// `table` or `partition`.
    pub level: String,
}

/// When rows expire.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Ttl {
    /// The column with the time.
    pub column: Name,
    /// The number of units, as SQL.
    pub interval_expr: String,
    /// TiDB's code of the unit.
    pub interval_time_unit: i64,
    /// Expired rows are deleted.
    pub enable: bool,
    /// How often they are deleted.
    pub job_interval: String,
}

/// TiDB's `ViewInfo`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct View {
    /// 0 `UNDEFINED`, 1 `MERGE`, 2 `TEMPTABLE`.
    #[serde(rename = "view_algorithm")]
    pub algorithm: i64,
    /// Its definer.
    #[serde(rename = "view_definer", deserialize_with = "nullable")]
    pub definer: Definer,
    /// 0 `DEFINER`, 1 `INVOKER`.
    #[serde(rename = "view_security")]
    pub security: i64,
    /// Its query, as SQL.
    #[serde(rename = "view_select")]
    pub select: String,
}

/// The user who defined a view.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Definer {
    /// The name at login.
    #[serde(rename = "Username")]
    pub user: String,
    /// The host at login.
    #[serde(rename = "Hostname")]
    pub host: String,
    /// The name of the matching account.
    #[serde(rename = "AuthUsername")]
    pub auth_user: String,
    /// The host of the matching account.
    #[serde(rename = "AuthHostname")]
    pub auth_host: String,
}

/// TiDB's `SequenceInfo`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Sequence {
    /// `START WITH`.
    #[serde(rename = "sequence_start")]
    pub start: i64,
    /// `MINVALUE`.
    #[serde(rename = "sequence_min_value")]
    pub min_value: i64,
    /// `MAXVALUE`.
    #[serde(rename = "sequence_max_value")]
    pub max_value: i64,
    /// `INCREMENT BY`.
    #[serde(rename = "sequence_increment")]
    pub increment: i64,
    /// Values are cached.
    #[serde(rename = "sequence_cache")]
    pub cache: bool,
    /// `CACHE`.
    #[serde(rename = "sequence_cache_value")]
    pub cache_value: i64,
    /// `CYCLE`.
    #[serde(rename = "sequence_cycle")]
    pub cycle: bool,
    /// Its comment.
    #[serde(rename = "sequence_comment")]
    pub comment: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_of_a_partial_index_is_read_under_both_names() {
        for name in ["condition_expr_string", "partial_condition_expr_string"] {
            let index: Index = serde_json::from_str(&format!(r#"{{"{name}": "a > 1"}}"#)).unwrap();
            assert_eq!(index.condition, "a > 1");
        }
    }
}
