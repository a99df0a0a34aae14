//! The statements that restore rows. They have no effect on a row that is not as expected. Rows with one [`Shape`] share a statement.
//!
//! `IGNORE` skips a row whose unique values another row has taken. Released versions of TiDB select the wrong partition for `<=>`
//! (pingcap/tidb#61176), and for `=` or `IN` on `_tidb_rowid` (#54583, #45889), so neither is used.

use std::borrow::Borrow;
use std::sync::Arc;

use pitr_failure::Failure;
use pitr_rows::keys::split_row_key;
use pitr_rows::sql::{identifier, portable_literal};
use pitr_rows::value::Value;

use super::edit::Values;
use super::lookup::{self, bytes_of};
use super::target::Target;
use crate::zone::Timestamps;

const ROW_ID: &str = "_tidb_rowid";

/// The SQL for one row.
pub(super) struct Statement {
    pub shape: Shape,
    pub row: Row,
    /// One of its literals could change its meaning beside those of other rows.
    pub is_solitary: bool,
}

/// What the rows of one statement have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    verb: Verb,
    /// The value of `time_zone` that the statement needs.
    pub zone: String,
    table: Arc<str>,
    /// The table, with the partition if nothing else identifies the row: a `_tidb_rowid` is unique only there.
    source: Arc<str>,
    /// The partition, if the table has one and no clustered key.
    partition: Option<i64>,
    key_columns: Vec<Arc<str>>,
    /// Those that get values.
    columns: Vec<Arc<str>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verb {
    Delete,
    Update,
    Insert,
    /// Only the old `_tidb_rowid` keeps a second run from inserting a row without a key again, and TiDB does not check it for duplicates.
    InsertIfAbsent,
}

/// The literals and conditions of one row.
pub(super) struct Row {
    row_id: Option<i64>,
    key: Vec<String>,
    /// The values of the key, if all are [plain](lookup::is_plain).
    plain_key: Option<Vec<Value<'static>>>,
    /// What the row must have, besides its key.
    guard: Vec<Requirement>,
    values: Vec<String>,
    /// For each value of an `UPDATE`, whether a [list](lookup::select) can hold it.
    is_plain: Vec<bool>,
}

/// The value that a column must have.
struct Requirement {
    column: Arc<str>,
    expected: Expected,
}

enum Expected {
    /// It becomes a part of a digest, or a condition.
    Plain(Value<'static>),
    Condition(String),
}

impl Statement {
    fn new(verb: Verb, target: &Target, key: &[u8], row: &Values<'_>) -> Result<Self, Failure> {
        let (table, decoder) = (&target.definition.table, &target.definition.decoder);
        let row_id = target.definition.row_id(key)?;
        let physical_id = row_id.and(split_row_key(key)).map(|(id, _)| id);
        let mut partitions = table.info.partitions().iter();
        let partition = partitions.find(|it| Some(it.id) == physical_id);
        let name = target.table_name.clone();
        let source = match partition.filter(|_| !target.unique.has_identity()) {
            Some(it) => format!("{name} PARTITION ({})", identifier(it.name.as_str())).into(),
            None => name.clone(),
        };

        let handle = if row_id.is_some() {
            &[]
        } else {
            decoder.primary_key()
        };
        let names = handle.iter().map(|at| target.column_names[*at].clone());
        let literals = handle.iter().map(|at| key_literal(target, *at, &row[*at]));
        let plain = handle.iter().map(|at| plain_value(target, *at, &row[*at]));
        Ok(Statement {
            shape: Shape {
                verb,
                zone: target.timestamps.session_zone(),
                table: name,
                source,
                partition: partition.map(|it| it.id),
                key_columns: names.chain(row_id.map(|_| ROW_ID.into())).collect(),
                columns: Vec::new(),
            },
            row: Row {
                row_id,
                key: literals.chain(row_id.map(|id| id.to_string())).collect(),
                plain_key: plain.chain(row_id.map(|id| Some(Value::Int(id)))).collect(),
                guard: Vec::new(),
                values: Vec::new(),
                is_plain: Vec::new(),
            },
            is_solitary: verb != Verb::Insert && handle.iter().any(|at| !is_listable(&row[*at])),
        })
    }

    pub fn delete(target: &Target, key: &[u8], present: &Values<'_>) -> Result<Self, Failure> {
        let mut statement = Statement::new(Verb::Delete, target, key, present)?;
        statement.require(target, present, |_| true);
        Ok(statement)
    }

    /// If `is_partial`, only the restored columns must have their present values.
    pub fn update(
        target: &Target,
        key: &[u8],
        [present, restored]: [&Values<'_>; 2],
        is_partial: bool,
    ) -> Result<Self, Failure> {
        let columns = target.definition.decoder.columns();
        let differs = |at: usize| present[at] != restored[at] && !columns[at].is_generated();
        let is_own = |at: usize| differs(at) && !columns[at].is_on_update_now();
        let is_partial = is_partial && (0..columns.len()).any(is_own);
        // Otherwise only a generated column differs.
        let has_differences = (0..columns.len()).any(differs);

        let mut statement = Statement::new(Verb::Update, target, key, present)?;
        statement.require(target, present, |at| {
            !is_partial || is_own(at) || target.unique.identifies(at)
        });
        for (at, column) in columns.iter().enumerate() {
            // TiDB sets a column that is `ON UPDATE CURRENT_TIMESTAMP` unless it is assigned.
            let is_assigned = differs(at) || column.is_on_update_now() || !has_differences;
            if column.is_generated() || !is_assigned {
                continue;
            }
            let name = target.column_names[at].clone();
            let mut value = stored_literal(target, at, &restored[at]);
            let is_conditional = is_partial && column.is_on_update_now();
            if is_conditional {
                let is_unchanged = has_value(target, at, &present[at]);
                value = if differs(at) {
                    format!("IF({is_unchanged}, {value}, {name})")
                } else {
                    name.to_string()
                };
            }
            statement.is_solitary |= is_raw_text(&restored[at]);
            statement.shape.columns.push(name);
            statement.row.values.push(value);
            let is_plain = !is_conditional && lookup::is_plain(column, &restored[at]);
            statement.row.is_plain.push(is_plain);
        }
        Ok(statement)
    }

    /// For a transaction that is rolled back unless it has deleted the other version of the row.
    pub fn insert(target: &Target, key: &[u8], row: &Values<'_>) -> Result<Self, Failure> {
        let mut statement = Statement::new(Verb::Insert, target, key, row)?;
        let columns = target.definition.decoder.columns().iter().enumerate();
        for (at, _) in columns.filter(|(_, column)| !column.is_generated()) {
            statement
                .shape
                .columns
                .push(target.column_names[at].clone());
            let value = stored_literal(target, at, &row[at]);
            statement.row.values.push(value);
        }
        if let Some(id) = statement
            .row
            .row_id
            .filter(|_| !target.unique.has_identity())
        {
            statement.shape.columns.push(ROW_ID.into());
            statement.row.values.push(id.to_string());
        }
        Ok(statement)
    }

    pub fn insert_if_absent(
        target: &Target,
        key: &[u8],
        row: &Values<'_>,
    ) -> Result<Self, Failure> {
        let mut statement = Statement::insert(target, key, row)?;
        if statement.row.row_id.is_some() && !target.unique.has_identity() {
            statement.shape.verb = Verb::InsertIfAbsent;
        }
        Ok(statement)
    }

    fn require(&mut self, target: &Target, row: &Values<'_>, is_required: impl Fn(usize) -> bool) {
        let decoder = &target.definition.decoder;
        for (at, column) in decoder.columns().iter().enumerate() {
            let is_handle = self.row.row_id.is_none() && decoder.primary_key().contains(&at);
            // The comparison of the key follows the collation.
            let is_checked = if is_handle {
                matches!(row[at], Value::Text(_) | Value::Set(..))
            } else {
                !column.is_generated()
            };
            if is_checked && is_required(at) {
                let expected = match plain_value(target, at, &row[at]) {
                    Some(value) => Expected::Plain(value),
                    None => Expected::Condition(has_value(target, at, &row[at])),
                };
                let column = target.column_names[at].clone();
                self.row.guard.push(Requirement { column, expected });
            }
        }
    }
}

impl Requirement {
    fn plain(&self) -> Option<&Value<'static>> {
        match &self.expected {
            Expected::Plain(value) => Some(value),
            Expected::Condition(_) => None,
        }
    }

    fn condition(&self) -> String {
        match &self.expected {
            Expected::Plain(value) => equals(&self.column, value, &literal(value)),
            Expected::Condition(condition) => condition.clone(),
        }
    }

    fn bytes(&self) -> usize {
        match &self.expected {
            Expected::Plain(Value::Text(bytes) | Value::Binary(bytes)) => bytes.len(),
            Expected::Plain(_) => size_of::<Value<'_>>(),
            Expected::Condition(condition) => condition.len(),
        }
    }
}

impl Row {
    /// Roughly the length of its values.
    pub fn bytes(&self) -> usize {
        let literals = self.key.iter().chain(&self.values).map(String::len);
        literals
            .chain(self.guard.iter().map(Requirement::bytes))
            .sum()
    }

    /// Returns whether a statement with many rows may need a `CASE` for it.
    pub fn needs_case(&self) -> bool {
        let has_integer_key = matches!(&self.key[..], [key] if key.parse::<i64>().is_ok());
        let are_values_listed = self.is_plain.iter().all(|it| *it && has_integer_key);
        let is_guard_listed = self
            .guard
            .iter()
            .all(|it| self.plain_key.is_some() && it.plain().is_some());
        !(are_values_listed && is_guard_listed)
    }

    /// The values of its key, and of the guard at some positions; `None` unless all are plain.
    fn plain_values(&self, listed: &[usize]) -> Option<Vec<&Value<'static>>> {
        let key = self.plain_key.as_ref()?.iter().map(Some);
        key.chain(listed.iter().map(|at| self.guard[*at].plain()))
            .collect()
    }

    fn conditions_except(&self, listed: &[usize]) -> String {
        let others = (self.guard.iter().enumerate()).filter(|(at, _)| !listed.contains(at));
        let terms: Vec<_> = others.map(|(_, it)| it.condition()).collect();
        match &terms[..] {
            [] => "TRUE".to_owned(),
            terms => terms.join(" AND "),
        }
    }
}

impl Shape {
    /// The SQL for at least one row. Its last statement changes each of them or not, and nothing else.
    pub fn sql(&self, rows: &[Row]) -> String {
        let source = &self.source;
        match self.verb {
            Verb::Delete => format!("DELETE FROM {source} WHERE {}", self.condition(rows)),
            Verb::Update => {
                let assign =
                    |(at, name): (usize, &Arc<str>)| format!("{name} = {}", self.value(rows, at));
                let assignments: Vec<_> = self.columns.iter().enumerate().map(assign).collect();
                let (assignments, condition) = (assignments.join(", "), self.condition(rows));
                format!("UPDATE IGNORE {source} SET {assignments} WHERE {condition}")
            }
            Verb::Insert => self.insert(rows, if rows.len() == 1 { " " } else { "\n  " }),
            // TiDB fails on `INSERT ... SELECT` with `_tidb_rowid`, so a condition selects the statement.
            Verb::InsertIfAbsent => format!(
                "SET @statement = IF(EXISTS (SELECT 1 FROM {source} WHERE {}), 'DO 0', {}); \
                 PREPARE conditional FROM @statement; EXECUTE conditional",
                self.locate(rows),
                portable_literal(&Value::Text(self.insert(rows, " ").as_bytes().into()))
            ),
        }
    }

    fn insert(&self, rows: &[Row], separator: &str) -> String {
        let tuple = |row: &Row| format!("{separator}({})", row.values.join(", "));
        let tuples: Vec<_> = rows.iter().map(tuple).collect();
        let (table, columns) = (&self.table, self.columns.join(", "));
        format!(
            "INSERT IGNORE INTO {table} ({columns}) VALUES{}",
            tuples.join(",")
        )
    }

    /// The expression that an `UPDATE` assigns to the column at a position.
    fn value(&self, rows: &[Row], at: usize) -> String {
        let values: Vec<_> = rows.iter().map(|row| row.values[at].as_str()).collect();
        if let [column] = &self.key_columns[..]
            && rows.len() >= lookup::MIN_ROWS
            && rows.iter().all(|row| row.is_plain[at])
            && values.iter().any(|it| *it != values[0])
        {
            let keys: Vec<_> = rows.iter().map(|row| row.key[0].as_str()).collect();
            if let Some(selection) = lookup::select(column, &keys, &values) {
                return selection;
            }
        }
        self.by_row(rows, |row| row.values[at].clone())
    }

    fn condition(&self, rows: &[Row]) -> String {
        let first = &rows[0].guard;
        let is_plain = |at: &usize| {
            let is_alike =
                |it: &Requirement| it.column == first[*at].column && it.plain().is_some();
            rows.iter()
                .all(|row| row.guard.get(*at).is_some_and(is_alike))
        };
        let mut listed: Vec<_> = (0..first.len()).filter(is_plain).collect();
        let values: Option<Vec<_>> = rows.iter().map(|row| row.plain_values(&listed)).collect();
        let mut terms = vec![self.locate(rows)];
        match values.filter(|_| rows.len() >= lookup::MIN_ROWS && !listed.is_empty()) {
            Some(values) => {
                let guarded = listed.iter().map(|at| &first[*at].column);
                let columns: Vec<_> = self
                    .key_columns
                    .iter()
                    .chain(guarded)
                    .map(|it| &**it)
                    .collect();
                terms.push(lookup::is_among(&columns, &values));
            }
            None => listed.clear(),
        }
        terms.push(self.by_row(rows, |row| row.conditions_except(&listed)));
        terms.join(" AND ")
    }

    /// Selects exactly these rows, without a scan.
    fn locate(&self, rows: &[Row]) -> String {
        let keys: Vec<_> = rows.iter().map(|row| tuple(&row.key)).collect();
        let keys = keys.join(", ");
        match rows {
            _ if self.partition.is_some() => {
                let range = |id: i64| format!("{ROW_ID} BETWEEN {id} AND {}", id.saturating_add(1));
                let ranges: Vec<_> = rows
                    .iter()
                    .filter_map(|row| row.row_id)
                    .map(range)
                    .collect();
                format!("({}) AND {ROW_ID} + 0 IN ({keys})", ranges.join(" OR "))
            }
            [row] => self.identify(row),
            _ => format!("{} IN ({keys})", tuple(&self.key_columns)),
        }
    }

    fn identify(&self, row: &Row) -> String {
        let terms = self.key_columns.iter().zip(&row.key);
        let terms: Vec<_> = terms
            .map(|(name, value)| format!("{name} = {value}"))
            .collect();
        terms.join(" AND ")
    }

    /// An expression that has a value of its own for each row.
    fn by_row(&self, rows: &[Row], expression: impl Fn(&Row) -> String) -> String {
        let mut expressions: Vec<_> = rows.iter().map(expression).collect();
        if expressions.iter().all(|it| *it == expressions[0]) {
            return expressions.swap_remove(0);
        }
        let case =
            |(row, it): (&Row, &String)| format!("\n  WHEN {} THEN {it}", self.identify(row));
        let cases: String = rows.iter().zip(&expressions).map(case).collect();
        format!("CASE{cases}\nEND")
    }
}

fn tuple<T: Borrow<str>>(parts: &[T]) -> String {
    match parts {
        [only] => only.borrow().to_owned(),
        _ => format!("({})", parts.join(", ")),
    }
}

/// The value of the column at a position, if the server shows it with the same text.
fn plain_value(target: &Target, at: usize, value: &Value<'_>) -> Option<Value<'static>> {
    let column = &target.definition.decoder.columns()[at];
    let is_converted = column.is_timestamp() && !matches!(target.timestamps, Timestamps::Utc);
    (lookup::is_plain(column, value) && !is_converted).then(|| value.clone().into_owned())
}

/// Returns whether it is text that is written in hexadecimal, which would make the other strings of an expression binary.
fn is_raw_text(value: &Value<'_>) -> bool {
    matches!(value, Value::Text(bytes) if str::from_utf8(bytes).is_err())
}

/// Returns whether `IN` compares the value exactly as `=` does.
fn is_listable(value: &Value<'_>) -> bool {
    match value {
        Value::Int(_) | Value::Uint(_) | Value::Binary(_) | Value::DateTime(_) => true,
        Value::Text(_) => !is_raw_text(value),
        _ => false,
    }
}

/// A literal from which TiDB stores exactly this value in the column at a position.
fn stored_literal(target: &Target, at: usize, value: &Value<'_>) -> String {
    let is_timestamp = target.definition.decoder.columns()[at].is_timestamp();
    let converted = is_timestamp.then(|| target.timestamps.convert(value));
    literal(converted.flatten().as_ref().unwrap_or(value))
}

/// Converted text has a collation of its own, which conflicts with that of the column or keeps its index from being used.
fn key_literal(target: &Target, at: usize, value: &Value<'_>) -> String {
    let literal = stored_literal(target, at, value);
    let collation = &target.definition.decoder.columns()[at].field_type.collate;
    if literal.starts_with("CONVERT(") && collation.starts_with("utf8mb4_") {
        return format!("{literal} COLLATE {}", identifier(collation));
    }
    literal
}

fn literal(value: &Value<'_>) -> String {
    match value {
        // TiDB reads a DOUBLE. The shortest text of a FLOAT is another DOUBLE, which may even be out of range.
        Value::Float(number) => format!("{:e}", f64::from(*number)),
        Value::Double(number) => format!("{number:e}"),
        // The invalid value of an ENUM has the same text as a member ''.
        Value::Enum(number, _) | Value::Bit(number, _) => number.to_string(),
        _ => portable_literal(value),
    }
}

fn has_value(target: &Target, at: usize, value: &Value<'_>) -> String {
    let charset = &target.definition.decoder.columns()[at].field_type.charset;
    let literal = stored_literal(target, at, value);
    equals(
        &compared(&target.column_names[at], charset, value),
        value,
        &literal,
    )
}

/// The bytes of a GBK column are in GBK, although UTF-8 is stored.
fn compared(name: &str, charset: &str, value: &Value<'_>) -> String {
    if charset.starts_with("gb") && matches!(value, Value::Text(_) | Value::Set(..)) {
        format!("CONVERT({name} USING utf8mb4)")
    } else {
        name.to_owned()
    }
}

/// A condition that no other value fulfills, whatever the collation.
fn equals(name: &str, value: &Value<'_>, literal: &str) -> String {
    match value {
        Value::Null => format!("{name} IS NULL"),
        // A SET with many members has no exact number.
        Value::Text(_) | Value::Set(..) => format!("{} = {literal}", bytes_of(name)),
        Value::Enum(..) | Value::Bit(..) => format!("CAST({name} AS UNSIGNED) = {literal}"),
        // As JSON, a date differs from its text. TiKV formats JSON otherwise than TiDB, and does not evaluate this function.
        Value::Json(_) => [name, literal]
            .map(|it| bytes_of(&format!("JSON_PRETTY({it})")))
            .join(" = "),
        _ => format!("{name} = {literal}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guard_compares_exactly_and_keeps_names_and_values_text() {
        let guard = |charset: &str, value: Value<'_>| {
            equals(
                &compared(&identifier("a`b"), charset, &value),
                &value,
                &literal(&value),
            )
        };
        let text = |text: &'static str| Value::Text(text.as_bytes().into());
        assert_eq!(guard("", Value::Null), "`a``b` IS NULL");
        assert_eq!(guard("", Value::Double(1.0)), "`a``b` = 1e0");
        assert_eq!(
            guard("", Value::Float(0.1)),
            "`a``b` = 1.0000000149011612e-1"
        );
        assert_eq!(guard("", Value::Bit(5, 1)), "CAST(`a``b` AS UNSIGNED) = 5");
        assert_eq!(
            guard("utf8mb4", text("it's ")),
            "CONVERT(`a``b` USING binary) = 'it''s '"
        );
        assert_eq!(
            guard("gbk", text("中")),
            "CONVERT(CONVERT(`a``b` USING utf8mb4) USING binary) = '中'"
        );
        assert!(!guard("utf8mb4", text("\\';\n")).contains(['\\', '\n', ';']));
    }
}
