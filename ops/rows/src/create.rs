//! `CREATE` statements as `SHOW CREATE` returns them, without a final semicolon. They need [`SESSION`](crate::sql::SESSION).
//!
//! They differ from TiDB's where its text, executed again, would mean something else: a backslash in a string is escaped, and the string
//! `CURRENT_TIMESTAMP` stays a string. Expressions are the SQL that TiDB has stored.
//! Source: `pkg/executor/show.go`, `AppendPartitionInfo` in `pkg/ddl/partition.go`, `pkg/parser/types/field_type.go`.

use crate::cast::{default_text, default_value, truncated_default};
use crate::catalog::{
    Column, Counters, Database, ForeignKey, Index, Name, Partition, Partitioning, Placement,
    Sequence, Table, Ttl, View,
};
use crate::keys::Counter;
use crate::kind::{Kind, code, default_collation};
use crate::row::check_supported;
use crate::sql::{identifier, portable_literal, qualified};
use crate::value::Value;
use crate::{Error, Result};

const RANGE: i64 = 1;
const HASH: i64 = 2;
const LIST: i64 = 3;
const KEY: i64 = 4;

/// `CREATE DATABASE`.
pub fn database(database: &Database, if_not_exists: bool) -> Result<String> {
    let condition = if if_not_exists { "IF NOT EXISTS " } else { "" };
    let mut sql = format!("CREATE DATABASE {condition}{}", name(&database.name));
    if !database.charset.is_empty() || !database.collate.is_empty() {
        let charset = Charset::new(&database.charset, &database.collate)?;
        sql += &format!(" /*!40100 DEFAULT CHARACTER SET {} ", charset.name);
        if !charset.has_default_collation() {
            sql += &format!("COLLATE {} ", charset.collation);
        }
        sql += "*/";
    }
    Ok(sql + &placement(&database.placement))
}

/// `CREATE TABLE`, `CREATE VIEW` or `CREATE SEQUENCE` for a table in the database with this name. TTL is disabled.
pub fn table(database: &str, table: &Table, counters: &Counters) -> Result<String> {
    check_supported(table)?;
    if let Some(definition) = &table.view {
        return view(table, definition);
    }
    if let Some(definition) = &table.sequence {
        return Ok(sequence(table, definition));
    }
    if table.table_split_policy.is_some() {
        return Err(Error::Unsupported("a region split policy".into()));
    }
    let charset = Charset::new(&table.charset, &table.collate)?.upgraded(table.version < 2);
    let mut lines = Vec::new();
    for visible in table.visible_columns() {
        lines.push(column(table, &charset, visible)?);
    }
    if table.pk_is_handle {
        let key = names(table.primary_key()?.into_iter().map(|column| &column.name));
        lines.push(format!(
            "PRIMARY KEY ({key}) /*T![clustered_index] CLUSTERED */"
        ));
    }
    for public in table.indexes.iter().filter(|index| index.state.is_public()) {
        lines.push(index(table, public)?);
    }
    for key in table
        .foreign_keys
        .iter()
        .filter(|key| key.state.is_public())
    {
        lines.push(foreign_key(database, key)?);
    }
    for check in table.checks.iter().filter(|check| check.state.is_public()) {
        let enforcement = if check.enforced {
            ""
        } else {
            " /*!80016 NOT ENFORCED */"
        };
        lines.push(format!(
            "CONSTRAINT {} CHECK (({})){enforcement}",
            name(&check.name),
            check.expr
        ));
    }
    let temporary = keyword(
        "temporary table type",
        table.temp_table_type.into(),
        &["", "GLOBAL TEMPORARY "],
    )?;
    let mut sql = format!(
        "CREATE {temporary}TABLE {} (\n  {}\n)",
        name(&table.name),
        lines.join(",\n  ")
    );
    sql += &options(table, &charset, counters)?;
    // The kind is 0 while `ALTER TABLE` turns a plain table into a partitioned one, or back.
    if let Some(definition) = table
        .partition
        .as_ref()
        .filter(|it| it.enable && it.kind != 0)
    {
        sql += &partitioning(definition)?;
    }
    Ok(sql)
}

/// The `SELECT SETVAL(…)` that continues a sequence after its stored counter. `None` for a table, and for an unused sequence.
pub fn sequence_value(table: &Table, counters: &Counters) -> Option<String> {
    let sequence = table.sequence.as_ref()?;
    let reserved = counters.get(Counter::Sequence)?;
    let initial = sequence.start.wrapping_sub(sequence.increment.signum());
    (reserved != initial).then(|| format!("SELECT SETVAL({},{reserved})", name(&table.name)))
}

/// The definition of an index, to follow `ALTER TABLE … ADD `.
pub fn index(table: &Table, index: &Index) -> Result<String> {
    let refuse = |what: &str| {
        Err(Error::Unsupported(format!(
            "{what} {:?}",
            index.name.as_str()
        )))
    };
    if index.inverted_index.is_some() {
        return refuse("the inverted index");
    } else if index.full_text_index.is_some() {
        return refuse("the full-text index");
    } else if index.region_split_policy.is_some() {
        return refuse("the region split policy of index");
    } else if index.vector_index.is_none() && !(0..=3).contains(&index.index_type) {
        // `BTREE`, `HASH` and `RTREE` all make the same index.
        return refuse(&format!("type {} of index", index.index_type));
    }
    let mut parts = Vec::new();
    for part in &index.columns {
        let column = table.column_of(part)?;
        parts.push(match part.length {
            _ if column.hidden => format!("({})", column.generated_expr),
            -1 => name(&part.name),
            length => format!("{}({length})", name(&part.name)),
        });
    }
    let (parts, name) = (parts.join(","), name(&index.name));
    let mut sql = match index
        .vector_index
        .as_ref()
        .map(|it| it.distance_metric.as_str())
    {
        Some(metric @ ("L2" | "COSINE")) => {
            format!("VECTOR INDEX {name}((VEC_{metric}_DISTANCE({parts})))")
        }
        Some(metric) => return refuse(&format!("the distance {metric:?} of index")),
        None if index.is_primary => format!("PRIMARY KEY ({parts})"),
        None if index.is_unique => format!("UNIQUE KEY {name} ({parts})"),
        None => format!("KEY {name} ({parts})"),
    };
    if !index.condition.is_empty() {
        sql += &format!(" WHERE {}", index.condition);
    }
    if index.is_invisible {
        sql += " /*!80000 INVISIBLE */";
    }
    sql += &text_option(" COMMENT ", &index.comment);
    if index.is_primary {
        let prefix = if table.is_clustered() { "" } else { "NON" };
        sql += &format!(" /*T![clustered_index] {prefix}CLUSTERED */");
    }
    if index.is_global {
        sql += " /*T![global_index] GLOBAL */";
    }
    Ok(sql)
}

/// The definition of a foreign key of a table in the database with this name, to follow `ALTER TABLE … ADD `.
pub fn foreign_key(database: &str, key: &ForeignKey) -> Result<String> {
    const ACTIONS: [&str; 6] = [
        "",
        "RESTRICT",
        "CASCADE",
        "SET NULL",
        "NO ACTION",
        "SET DEFAULT",
    ];
    let parent = if key.ref_schema.as_str().is_empty() || key.ref_schema.matches(database) {
        name(&key.ref_table)
    } else {
        qualified(key.ref_schema.as_str(), key.ref_table.as_str())
    };
    let mut sql = format!(
        "CONSTRAINT {} FOREIGN KEY ({}) REFERENCES {parent} ({})",
        name(&key.name),
        names(&key.columns),
        names(&key.ref_columns)
    );
    for (event, action) in [("DELETE", key.on_delete), ("UPDATE", key.on_update)] {
        if action != 0 {
            sql += &format!(
                " ON {event} {}",
                keyword("foreign key action", action, &ACTIONS)?
            );
        }
    }
    sql += keyword(
        "foreign key version",
        key.version,
        &[" /* FOREIGN KEY INVALID */", ""],
    )?;
    Ok(sql)
}

fn name(name: &Name) -> String {
    identifier(name.as_str())
}

fn names<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    names.into_iter().map(name).collect::<Vec<_>>().join(",")
}

fn string(text: &str) -> String {
    let text = text.replace('\\', "\\\\").replace('\'', "''");
    format!(
        "'{}'",
        text.replace('\0', "\\0")
            .replace('\n', "\\n")
            .replace('\r', "\\r")
    )
}

/// An option that is omitted if its text is empty.
fn text_option(prefix: &str, text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        format!("{prefix}{}", string(text))
    }
}

/// A clause in the comment that only TiDB executes, or without the comment if a name in the clause would end it.
fn tidb_only(feature: &str, clause: &str) -> String {
    if clause.contains("*/") {
        format!(" {clause}")
    } else {
        format!(" /*T![{feature}] {clause} */")
    }
}

fn keyword(what: &str, code: i64, keywords: &[&'static str]) -> Result<&'static str> {
    let keyword = usize::try_from(code)
        .ok()
        .and_then(|code| keywords.get(code));
    keyword
        .copied()
        .ok_or_else(|| Error::Unsupported(format!("{what} {code}")))
}

fn placement(placement: &Option<Placement>) -> String {
    let clause = |policy: &Placement| {
        tidb_only(
            "placement",
            &format!("PLACEMENT POLICY={}", name(&policy.name)),
        )
    };
    placement.as_ref().map(clause).unwrap_or_default()
}

/// A character set and a collation whose names need no quotes.
#[derive(Clone)]
struct Charset {
    name: String,
    collation: String,
}

impl Charset {
    fn new(name: &str, collation: &str) -> Result<Self> {
        let name = match (name, collation.split('_').next()) {
            ("", None | Some("")) => "utf8mb4",
            ("", Some(prefix)) => prefix,
            _ => name,
        };
        let default = default_collation(name)
            .ok_or_else(|| Error::Unsupported(format!("character set {name:?}")))?;
        if !collation
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        {
            return Err(Error::Unsupported(format!("collation {collation:?}")));
        }
        let collation = if collation.is_empty() {
            default
        } else {
            collation
        };
        Ok(Self {
            name: name.to_ascii_lowercase(),
            collation: collation.to_ascii_lowercase(),
        })
    }

    /// TiDB reads `utf8` in old records as `utf8mb4`, because it did not check those strings.
    fn upgraded(self, is_old: bool) -> Self {
        if is_old && self.name == "utf8" {
            return Self {
                name: "utf8mb4".into(),
                collation: "utf8mb4_bin".into(),
            };
        }
        self
    }

    fn has_default_collation(&self) -> bool {
        default_collation(&self.name) == Some(&self.collation)
    }
}

fn column(table: &Table, table_charset: &Charset, column: &Column) -> Result<String> {
    let kind = Kind::of(column)?;
    let field = &column.field_type;
    let mut sql = format!("{} {}", name(&column.name), column_type(column, kind));
    if matches!(kind, Kind::Text | Kind::Enum | Kind::Set) && !field.charset.is_empty() {
        let is_old = table.version < 2 && column.version < 2;
        let charset = Charset::new(&field.charset, &field.collate)?.upgraded(is_old);
        if charset.name != table_charset.name {
            sql += &format!(" CHARACTER SET {}", charset.name);
        }
        if charset.collation != table_charset.collation || !charset.has_default_collation() {
            sql += &format!(" COLLATE {}", charset.collation);
        }
    }
    if column.is_generated() {
        let storage = if column.generated_stored {
            "STORED"
        } else {
            "VIRTUAL"
        };
        sql += &format!(" GENERATED ALWAYS AS ({}) {storage}", column.generated_expr);
    }
    if column.is_auto_increment() {
        sql += " NOT NULL AUTO_INCREMENT";
    } else {
        if column.is_not_null() {
            sql += " NOT NULL";
        }
        if !column.has_no_default() && !column.is_generated() {
            sql += &column_default(column, kind)?;
        }
        if column.is_on_update_now() {
            sql += &format!(" ON UPDATE CURRENT_TIMESTAMP{}", precision(kind));
        }
    }
    if auto_random_column(table)?.is_some_and(|random| random.id == column.id) {
        let bits = match table.auto_random_range_bits {
            0 | 64 => table.auto_random_bits.to_string(),
            range => format!("{}, {range}", table.auto_random_bits),
        };
        sql += &tidb_only("auto_rand", &format!("AUTO_RANDOM({bits})"));
    }
    Ok(sql + &text_option(" COMMENT ", &column.comment))
}

fn auto_random_column(table: &Table) -> Result<Option<&Column>> {
    if table.auto_random_bits == 0 || !table.is_clustered() {
        return Ok(None);
    }
    Ok(table.primary_key()?.first().copied())
}

/// The fractional digits of a time, in parentheses.
fn precision(kind: Kind) -> String {
    match kind {
        Kind::DateTime(Some(digits @ 1..)) | Kind::Time(digits @ 1..) => format!("({digits})"),
        _ => String::new(),
    }
}

fn column_type(column: &Column, kind: Kind) -> String {
    let field = &column.field_type;
    let length = |default: i64| {
        if field.length == -1 {
            default
        } else {
            field.length
        }
    };
    let mut sql = match kind {
        Kind::Int | Kind::Uint => {
            let (name, width) = match field.code {
                code::TINYINT => ("tinyint", length(4)),
                code::SMALLINT => ("smallint", length(6)),
                code::MEDIUMINT => ("mediumint", length(9)),
                code::INT => ("int", length(11)),
                _ => ("bigint", length(20)),
            };
            // Drivers read `tinyint(1)` as a Boolean. Other widths have no effect.
            if column.is_zerofill() || (name, width) == ("tinyint", 1) {
                format!("{name}({width})")
            } else {
                name.into()
            }
        }
        Kind::Float | Kind::Double => {
            let (name, width) = if kind == Kind::Float {
                ("float", 12)
            } else {
                ("double", 22)
            };
            // TiDB omits `(M,0)`, although it rounds the values.
            if field.decimals == -1 {
                name.into()
            } else {
                format!("{name}({},{})", length(width), field.decimals)
            }
        }
        Kind::Decimal { precision, scale } => format!("decimal({precision},{scale})"),
        // TiDB can show `year(-1)`, which it does not parse.
        Kind::Year => return "year(4)".into(),
        Kind::DateTime(None) => "date".into(),
        Kind::DateTime(_) if field.code == code::TIMESTAMP => {
            format!("timestamp{}", precision(kind))
        }
        Kind::DateTime(_) => format!("datetime{}", precision(kind)),
        Kind::Time(_) => format!("time{}", precision(kind)),
        Kind::Text | Kind::Binary => {
            let (short, long) = if kind == Kind::Text {
                ("char", "text")
            } else {
                ("binary", "blob")
            };
            match field.code {
                code::CHAR => format!("{short}({})", length(1)),
                code::VARCHAR | code::VAR_STRING => format!("var{short}({})", length(5)),
                code::TINYTEXT => format!("tiny{long}"),
                code::MEDIUMTEXT => format!("medium{long}"),
                code::LONGTEXT => format!("long{long}"),
                _ => long.into(),
            }
        }
        Kind::Enum | Kind::Set => {
            let members: Vec<_> = field.members.iter().map(|member| string(member)).collect();
            let name = if kind == Kind::Enum { "enum" } else { "set" };
            format!("{name}({})", members.join(","))
        }
        Kind::Bit(_) => return format!("bit({})", length(1)),
        Kind::Json => "json".into(),
        Kind::Vector if field.length == -1 => "vector".into(),
        Kind::Vector => format!("vector({})", field.length),
    };
    if column.is_unsigned() {
        sql += " unsigned";
    }
    if column.is_zerofill() {
        sql += " zerofill";
    }
    sql
}

fn column_default(column: &Column, kind: Kind) -> Result<String> {
    let is_timestamp = column.is_timestamp();
    let Some(bytes) = default_text(column, &column.default, column.default_bit.as_deref())? else {
        return Ok(match (column.is_not_null(), is_timestamp) {
            (true, _) => "",
            (false, true) => " NULL DEFAULT NULL",
            (false, false) => " DEFAULT NULL",
        }
        .into());
    };
    let text = String::from_utf8_lossy(&bytes);
    let is_function = column.default_is_expr || matches!(kind, Kind::DateTime(_));
    let default = match &*text {
        "CURRENT_TIMESTAMP" if is_function => format!("{text}{}", precision(kind)),
        "CURRENT_DATE" if is_function => format!("({text})"),
        // TiDB 6.5 does not parse it in parentheses.
        _ if column.default_is_expr && text.starts_with("nextval(") => text.to_string(),
        _ if column.default_is_expr => format!("({text})"),
        _ if is_timestamp && text != "0000-00-00 00:00:00" => {
            portable_literal(&default_value(column, kind, &bytes)?)
        }
        _ if matches!(kind, Kind::Bit(_)) => match default_value(column, kind, &bytes)? {
            Value::Bit(bits, _) => format!("b'{bits:b}'"),
            other => portable_literal(&other),
        },
        // TiDB shows the whole text, but refuses it as too long.
        _ if truncated_default(column, &bytes).is_some() => {
            portable_literal(&default_value(column, kind, &bytes)?)
        }
        _ => string(&text),
    };
    Ok(format!(" DEFAULT {default}"))
}

/// The next value of a counter, if it is above the first. `declared` is the one in the table's record.
fn next_value(column: &Column, reserved: Option<i64>, declared: i64) -> Option<u64> {
    let next = match (reserved, column.is_unsigned()) {
        (Some(reserved), true) => (reserved as u64).saturating_add(1),
        (Some(reserved), false) => u64::try_from(reserved.saturating_add(1)).ok()?,
        (None, true) => declared as u64,
        (None, false) => u64::try_from(declared).ok()?,
    };
    (next > 1).then_some(next)
}

fn options(table: &Table, charset: &Charset, counters: &Counters) -> Result<String> {
    let mut sql = format!(" ENGINE=InnoDB DEFAULT CHARSET={}", charset.name);
    if charset.collation != "binary" {
        sql += &format!(" COLLATE={}", charset.collation);
    }
    sql += &text_option(" COMPRESSION=", &table.compression);
    let reserved = counters.get(table.auto_increment_counter());
    let column = table
        .visible_columns()
        .into_iter()
        .find(|column| column.is_auto_increment());
    if let Some(next) = column.and_then(|column| next_value(column, reserved, table.auto_inc_id)) {
        sql += &format!(" AUTO_INCREMENT={next}");
    }
    if table.auto_id_cache != 0 {
        sql += &tidb_only(
            "auto_id_cache",
            &format!("AUTO_ID_CACHE={}", table.auto_id_cache),
        );
    }
    let reserved = counters.get(Counter::AutoRandom);
    if let Some(next) = auto_random_column(table)?
        .and_then(|column| next_value(column, reserved, table.auto_rand_id))
    {
        sql += &tidb_only("auto_rand_base", &format!("AUTO_RANDOM_BASE={next}"));
    }
    let split = match table.pre_split_regions {
        0 => String::new(),
        regions => format!("PRE_SPLIT_REGIONS={regions} "),
    };
    if table.shard_row_id_bits > 0 {
        sql += &format!(
            " /*T! SHARD_ROW_ID_BITS={} {split}*/",
            table.shard_row_id_bits
        );
    }
    if table.auto_random_bits > 0 && !split.is_empty() {
        sql += &format!(" /*T! {split}*/");
    }
    sql += &text_option(" COMMENT=", &table.comment);
    if table.temp_table_type == 1 {
        sql += " ON COMMIT DELETE ROWS";
    }
    sql += &placement(&table.placement);
    if table.cache_table_status == 1 {
        sql += " /* CACHED ON */";
    }
    if let Some(definition) = &table.ttl {
        sql += &ttl(definition)?;
    }
    if let Some(affinity) = &table.affinity {
        sql += &tidb_only("affinity", &format!("AFFINITY={}", string(&affinity.level)));
    }
    Ok(sql)
}

/// It is disabled, because it would delete the old rows that were just imported.
fn ttl(ttl: &Ttl) -> Result<String> {
    const UNITS: [&str; 20] = [
        "MICROSECOND",
        "SECOND",
        "MINUTE",
        "HOUR",
        "DAY",
        "WEEK",
        "MONTH",
        "QUARTER",
        "YEAR",
        "SECOND_MICROSECOND",
        "MINUTE_MICROSECOND",
        "MINUTE_SECOND",
        "HOUR_MICROSECOND",
        "HOUR_SECOND",
        "HOUR_MINUTE",
        "DAY_MICROSECOND",
        "DAY_SECOND",
        "DAY_MINUTE",
        "DAY_HOUR",
        "YEAR_MONTH",
    ];
    let code = ttl.interval_time_unit;
    let unit = keyword("", code.saturating_sub(1), &UNITS)
        .map_err(|_| Error::Unsupported(format!("TTL unit {code}")))?;
    let mut clauses = vec![
        format!(
            "TTL={} + INTERVAL {} {unit}",
            name(&ttl.column),
            ttl.interval_expr
        ),
        "TTL_ENABLE='OFF'".into(),
    ];
    // TiDB 6.5 neither stores nor parses it.
    if !ttl.job_interval.is_empty() {
        clauses.push(format!("TTL_JOB_INTERVAL={}", string(&ttl.job_interval)));
    }
    Ok(clauses.iter().map(|it| tidb_only("ttl", it)).collect())
}

fn partitioning(partitioning: &Partitioning) -> Result<String> {
    let Partitioning {
        kind,
        expr,
        columns,
        definitions,
        ..
    } = partitioning;
    let method = keyword(
        "partitioning type",
        *kind,
        &["", "RANGE", "HASH", "LIST", "KEY"],
    )?;
    let by = match *kind {
        KEY if partitioning.is_empty_columns => "()".into(),
        KEY => format!("({})", names(columns)),
        RANGE | LIST if !columns.is_empty() => format!("COLUMNS({})", names(columns)),
        _ => format!("({expr})"),
    };
    let is_implied = |(at, partition): (usize, &Partition)| {
        partition.name.as_str() == format!("p{at}")
            && partition.comment.is_empty()
            && partition.placement.is_none()
    };
    if matches!(*kind, HASH | KEY) && definitions.iter().enumerate().all(is_implied) {
        return Ok(format!(
            "\nPARTITION BY {method} {by} PARTITIONS {}",
            definitions.len()
        ));
    }
    let definitions: Vec<_> = definitions
        .iter()
        .map(|one| partition(*kind, one))
        .collect();
    Ok(format!(
        "\nPARTITION BY {method} {by}\n({})",
        definitions.join(",\n ")
    ))
}

fn partition(kind: i64, partition: &Partition) -> String {
    // The strings among the values are already in quotes, with their quotes and backslashes escaped.
    let list = |values: &[String]| {
        let escapes = [
            ('\0', "\\0"),
            ('\t', "\\t"),
            ('\n', "\\n"),
            ('\r', "\\r"),
            ('\u{1A}', "\\Z"),
        ];
        escapes
            .iter()
            .fold(values.join(","), |text, (from, to)| text.replace(*from, to))
    };
    let tuple = |values: &Vec<String>| match values.len() {
        1 => list(values),
        _ => format!("({})", list(values)),
    };
    let values = match (kind, &partition.in_values[..]) {
        (RANGE, _) => format!(" VALUES LESS THAN ({})", list(&partition.less_than)),
        (LIST, []) => " DEFAULT".into(),
        (LIST, [only]) if list(only).eq_ignore_ascii_case("DEFAULT") => " DEFAULT".into(),
        (LIST, all) => format!(
            " VALUES IN ({})",
            all.iter().map(tuple).collect::<Vec<_>>().join(",")
        ),
        _ => String::new(),
    };
    let comment = text_option(" COMMENT ", &partition.comment);
    format!(
        "PARTITION {}{values}{comment}{}",
        name(&partition.name),
        placement(&partition.placement)
    )
}

fn view(table: &Table, view: &View) -> Result<String> {
    let algorithm = keyword(
        "view algorithm",
        view.algorithm,
        &["UNDEFINED", "MERGE", "TEMPTABLE"],
    )?;
    let security = keyword("view security", view.security, &["DEFINER", "INVOKER"])?;
    let definer = &view.definer;
    let (user, host) = if definer.auth_user.is_empty() || definer.auth_host.is_empty() {
        (&definer.user, &definer.host)
    } else {
        (&definer.auth_user, &definer.auth_host)
    };
    let columns: Vec<_> = table
        .columns
        .iter()
        .map(|column| name(&column.name))
        .collect();
    Ok(format!(
        "CREATE ALGORITHM={algorithm} DEFINER={}@{} SQL SECURITY {security} VIEW {} ({}) AS {}",
        identifier(user),
        identifier(host),
        name(&table.name),
        columns.join(", "),
        view.select
    ))
}

fn sequence(table: &Table, sequence: &Sequence) -> String {
    let Sequence {
        start,
        min_value,
        max_value,
        increment,
        ..
    } = sequence;
    let cache = if sequence.cache {
        format!("cache {}", sequence.cache_value)
    } else {
        "nocache".into()
    };
    let cycle = if sequence.cycle { "cycle" } else { "nocycle" };
    format!(
        "CREATE SEQUENCE {} start with {start} minvalue {min_value} maxvalue {max_value} increment by {increment} {cache} {cycle} ENGINE=InnoDB{}",
        name(&table.name),
        text_option(" COMMENT=", &sequence.comment)
    )
}
