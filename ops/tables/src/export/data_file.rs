//! Writes the rows of a table into one file, as `INSERT` statements or as CSV.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use bytes::Bytes;
use pitr_failure::Failure;
use pitr_rows::row::Decoder;
use pitr_rows::value::Value;
use pitr_rows::{Error, csv, sql};

use super::staging::cannot_write;
use super::{Format, schema_files};
use crate::table::{Table, decoding_failure};
use crate::zone::Timestamps;

/// A statement ends with the row that reaches this size, which is Dumpling's default. It is also the size of a write.
const STATEMENT_BYTES: usize = 1_000_000;

/// How the rows of one table are written.
pub(super) struct Layout {
    pub physical_ids: Vec<i64>,
    name: String,
    /// `None` for SQL.
    dialect: Option<csv::Dialect>,
    timestamps: Timestamps,
    decoder: Decoder,
    /// For each column of the decoder. A generated one cannot be assigned.
    is_written: Vec<bool>,
    file_start: Vec<u8>,
    statement_start: String,
}

impl Layout {
    /// `None` for a view or a sequence. Refuses a table that cannot be decoded.
    pub fn of(
        table: &Table,
        format: Format,
        timestamps: Timestamps,
    ) -> Result<Option<Self>, Failure> {
        let (name, info) = (table.name().to_string(), &table.info);
        if !info.has_rows() {
            return Ok(None);
        }
        let decoder = Decoder::new(info).map_err(|error| refusal(&error, name.clone()))?;
        let is_written = decoder.columns().iter().map(|it| !it.is_generated());
        let written = decoder.columns().iter().filter(|it| !it.is_generated());
        let names: Vec<_> = written.map(|column| column.name.as_str()).collect();

        let (mut file_start, dialect) = (Vec::new(), format.dialect());
        match dialect {
            None => file_start.extend(schema_files::session_in(&timestamps).into_bytes()),
            Some(dialect) => dialect.write_header(names.iter().copied(), &mut file_start),
        }
        // The table into which they are loaded may have its columns in another order.
        let quoted: Vec<_> = names.iter().copied().map(sql::identifier).collect();
        let target = format!(
            "{} ({})",
            sql::identifier(info.name.as_str()),
            quoted.join(",")
        );
        Ok(Some(Layout {
            physical_ids: info.physical_ids(),
            name,
            dialect,
            timestamps: match timestamps {
                // The script that loads CSV adds the offset.
                Timestamps::WithOffset(_) if dialect.is_some() => Timestamps::Utc,
                other => other,
            },
            is_written: is_written.collect(),
            decoder,
            file_start,
            statement_start: format!("INSERT INTO {target} VALUES\n"),
        }))
    }

    /// For the rows of only some partitions.
    pub fn with_ids(self, physical_ids: Vec<i64>) -> Self {
        Layout {
            physical_ids,
            ..self
        }
    }
}

/// A file with consecutive rows of one table.
#[derive(Debug)]
pub(super) struct DataFile {
    pub path: PathBuf,
    pub first_key: Bytes,
    pub rows: u64,
    pub bytes: u64,
    /// JSON values whose text does not show all of their types.
    pub retyped_documents: u64,
    /// Timestamps whose text is also that of another point in time.
    pub ambiguous_times: u64,
    /// In CSV, the dates that are not in the calendar. TiDB's `LOAD DATA` replaces them with zero in every SQL mode.
    pub invalid_dates: u64,
}

/// A [`DataFile`] that is being written. After an error, the file is unusable.
pub(super) struct Writer<'a> {
    layout: &'a Layout,
    file: File,
    buffer: Vec<u8>,
    is_in_statement: bool,
    written: DataFile,
}

impl<'a> Writer<'a> {
    pub fn create(layout: &'a Layout, path: PathBuf, first_key: Bytes) -> Result<Self, Failure> {
        Ok(Writer {
            layout,
            file: File::create_new(&path).map_err(cannot_write(&path))?,
            buffer: layout.file_start.clone(),
            is_in_statement: false,
            written: DataFile {
                path,
                first_key,
                rows: 0,
                bytes: 0,
                retyped_documents: 0,
                ambiguous_times: 0,
                invalid_dates: 0,
            },
        })
    }

    pub fn add(&mut self, key: &[u8], row: &[u8]) -> Result<(), Failure> {
        let (layout, out) = (self.layout, &mut self.buffer);
        if layout.dialect.is_none() {
            let before: &[u8] = if self.is_in_statement {
                b",\n"
            } else {
                layout.statement_start.as_bytes()
            };
            out.extend_from_slice(before);
            out.push(b'(');
            self.is_in_statement = true;
        }

        let (mut is_first, written) = (true, &mut self.written);
        let decoded = layout.decoder.for_each(key, row, |column, mut value| {
            if !layout.is_written[column] {
                return;
            }
            if !std::mem::take(&mut is_first) {
                out.push(b',');
            }
            if matches!(&value, Value::Json(json) if !json.survives_as_text()) {
                written.retyped_documents += 1;
            }
            if layout.dialect.is_some()
                && matches!(&value, Value::DateTime(it) if it.has_invalid_date())
            {
                written.invalid_dates += 1;
            }
            if layout.decoder.columns()[column].is_timestamp() {
                written.ambiguous_times += u64::from(layout.timestamps.is_ambiguous(&value));
                value = layout.timestamps.convert(&value).unwrap_or(value);
            }
            match layout.dialect {
                None => sql::write_literal(&value, out),
                Some(dialect) => dialect.write_field(&value, out),
            }
        });
        decoded.map_err(|error| {
            let place = format!("{}, key {}", layout.name, hex::encode_upper(key));
            refusal(&error, place)
        })?;

        match layout.dialect {
            None => out.push(b')'),
            Some(_) => out.extend_from_slice(csv::LINE_END),
        }
        self.written.rows += 1;
        if self.buffer.len() >= STATEMENT_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Ends the file, and makes it durable.
    pub fn finish(mut self) -> Result<DataFile, Failure> {
        self.flush()?;
        let synced = self.file.sync_all();
        synced.map_err(cannot_write(&self.written.path))?;
        Ok(self.written)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        if std::mem::take(&mut self.is_in_statement) {
            self.buffer.extend_from_slice(b";\n");
        }
        let written = self.file.write_all(&self.buffer);
        written.map_err(cannot_write(&self.written.path))?;
        self.written.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

/// The failure for a definition or a row at `place` that cannot be written.
pub(super) fn refusal(error: &Error, place: String) -> Failure {
    decoding_failure(error)
        .at(place)
        .effect("nothing was exported")
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use pitr_failure::Code;
    use pitr_rows::{catalog, keys};

    use super::*;

    /// `id` is the handle, `note` is in the row, and `twice` is virtual. `more`: further members of the record.
    pub fn table(id: i64, name: &str, more: &str) -> Table {
        let json = format!(
            r#"{{"id":{id},"name":{{"O":"{name}","L":"{name}"}},"state":5,"version":5,"pk_is_handle":true,{more}"cols":[
            {{"id":1,"name":{{"O":"id","L":"id"}},"offset":0,"state":5,"version":2,"type":{{"Tp":8,"Flag":3,"Flen":20,"Charset":"binary","Collate":"binary"}}}},
            {{"id":2,"name":{{"O":"note","L":"note"}},"offset":1,"state":5,"version":2,"type":{{"Tp":15,"Flen":200,"Charset":"utf8mb4","Collate":"utf8mb4_bin"}}}},
            {{"id":3,"name":{{"O":"twice","L":"twice"}},"offset":2,"state":5,"version":2,"generated_expr_string":"`id` * 2",
              "type":{{"Tp":8,"Flen":20,"Charset":"binary","Collate":"binary"}}}}]}}"#
        );
        let database = br#"{"id":2,"db_name":{"O":"shop","L":"shop"},"state":5}"#;
        Table {
            database: Arc::new(catalog::Database::parse(database).unwrap()),
            info: Arc::new(catalog::Table::parse(json.as_bytes()).unwrap()),
        }
    }

    /// A row of [`table`] in format 2.
    pub fn row(physical_id: i64, id: i64, note: &str) -> (Vec<u8>, Vec<u8>) {
        let end = (note.len() as u16).to_le_bytes();
        let value = [&[0x80, 0, 1, 0, 0, 0, 2][..], &end, note.as_bytes()].concat();
        (keys::row_key(physical_id, &keys::int_handle(id)), value)
    }

    fn written(format: Format, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<String, Failure> {
        let layout = Layout::of(&table(7, "orders", ""), format, Timestamps::Utc)?.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::create(&layout, dir.path().join("0"), Bytes::new())?;
        for (key, value) in rows {
            writer.add(key, value)?;
        }
        let file = writer.finish()?;
        let text = std::fs::read_to_string(&file.path).unwrap();
        assert_eq!(file.rows, rows.len() as u64);
        assert_eq!(file.bytes, text.len() as u64);
        Ok(text)
    }

    #[test]
    fn generated_columns_are_omitted_and_the_others_named() {
        let rows = [row(7, -1, "it's"), row(7, 2, "")];
        let inserts = "INSERT INTO `orders` (`id`,`note`) VALUES\n(-1,'it\\'s'),\n(2,'');\n";
        assert_eq!(
            written(Format::Sql, &rows).unwrap(),
            format!("{}{inserts}", schema_files::session())
        );
        assert_eq!(
            written(Format::Csv, &rows).unwrap(),
            "\"id\",\"note\"\r\n-1,\"it's\"\r\n2,\"\"\r\n"
        );
    }

    #[test]
    fn a_statement_ends_at_its_size_limit_also_at_the_last_row() {
        let note = "x".repeat(STATEMENT_BYTES / 20);
        for (count, statements) in [(20, 1), (21, 2), (41, 3)] {
            let rows: Vec<_> = (0..count).map(|id| row(7, id, &note)).collect();
            let text = written(Format::Sql, &rows).unwrap();
            assert_eq!(text.matches("INSERT INTO").count(), statements);
            assert_eq!(text.matches("');\n").count(), statements);
            assert!(text.ends_with("');\n"));
        }
    }

    #[test]
    fn an_unknown_type_and_a_damaged_row_are_refused_by_name() {
        let mut unknown = table(7, "orders", "");
        Arc::make_mut(&mut unknown.info).columns[1].field_type.code = 255;
        let refused = Layout::of(&unknown, Format::Sql, Timestamps::Utc)
            .err()
            .unwrap();
        assert_eq!(refused.code, Code::UnsupportedTable);
        assert_eq!(refused.place, "shop.orders");

        let (key, mut value) = row(7, 1, "cut");
        value.pop();
        let refused = written(Format::Sql, &[(key, value)]).unwrap_err();
        assert_eq!(refused.code, Code::UndecodableRecord);
        assert!(refused.place.starts_with("shop.orders, key 74"));
    }
}
