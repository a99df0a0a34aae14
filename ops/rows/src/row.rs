//! The decoder of rows. Source: `pkg/util/rowcodec`, `pkg/tablecodec`, `CanSkip` in `pkg/table/tables`.

use crate::cast::value_if_absent;
use crate::catalog::{Column, Table};
use crate::datum::{self, Datum, Fault, take};
use crate::keys::split_row_key;
use crate::kind::Kind;
use crate::value::Value;
use crate::{Error, Result};

const MAX_TABLE_VERSION: u16 = 5;
const MAX_HANDLE_VERSION: u16 = 1;
/// The most columns of an index.
const MAX_KEY_PARTS: usize = 16;
/// A shorter handle of columns is padded with zeros, so that it differs from an integer.
pub(crate) const MIN_COMMON_HANDLE: usize = 9;

/// The first byte of a row of format 2.
const FORMAT_2: u8 = 0x80;
/// Ids and offsets have four bytes.
const LARGE: u8 = 1;
const HAS_CHECKSUM: u8 = 2;

/// Decodes the rows of one definition of a table. It is `Send` and `Sync`.
#[derive(Debug, Clone)]
pub struct Decoder {
    columns: Vec<Column>,
    /// One for each of `columns`.
    plans: Vec<Plan>,
    primary_key: Vec<usize>,
    handle: Handle,
    /// The id and the position of each of `columns`, sorted.
    by_id: Vec<(i64, usize)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handle {
    RowId,
    Integer,
    /// With the number of its columns.
    Common(usize),
}

#[derive(Debug, Clone)]
struct Plan {
    kind: Kind,
    absent: Absent,
}

/// Where the value is if the row does not store it.
#[derive(Debug, Clone)]
enum Absent {
    /// In this part of the handle. A string whose sort key differs from it is also in the row, which takes precedence.
    Handle(usize),
    /// A default that cannot be read matters only if a row needs it.
    Default(Result<Value<'static>>),
}

/// Refuses a table whose record or rows have a meaning that this release does not know.
pub(crate) fn check_supported(table: &Table) -> Result<()> {
    if let Some(reason) = &table.unreadable {
        return Err(Error::Malformed(reason.clone()));
    }
    let feature = if table.version > MAX_TABLE_VERSION {
        format!("table version {}", table.version)
    } else if table.common_handle_version > MAX_HANDLE_VERSION {
        format!("clustered index version {}", table.common_handle_version)
    } else if table.softdelete_info.is_some() {
        "a table with soft deletion".into()
    } else if table.is_active_active {
        "an active-active table".into()
    } else {
        return Ok(());
    };
    Err(Error::Unsupported(feature))
}

/// Encodes a row of string columns in format 2, from the id and the value of each. The ids must be below 256, and the row below 64 KiB.
pub fn encode_strings(mut columns: Vec<(i64, Option<Vec<u8>>)>) -> Result<Vec<u8>> {
    let too_large = |_| Error::Unsupported("writing a large row".into());
    columns.sort_by_key(|(id, value)| (value.is_none(), *id));
    let values: Vec<_> = columns
        .iter()
        .filter_map(|(_, value)| value.as_deref())
        .collect();
    let mut row = vec![FORMAT_2, 0];
    for count in [values.len(), columns.len() - values.len()] {
        row.extend(u16::try_from(count).map_err(too_large)?.to_le_bytes());
    }
    for (id, _) in &columns {
        row.push(u8::try_from(*id).map_err(too_large)?);
    }
    let mut end = 0;
    for value in &values {
        end += value.len();
        row.extend(u16::try_from(end).map_err(too_large)?.to_le_bytes());
    }
    row.extend(values.concat());
    Ok(row)
}

impl Decoder {
    /// Prepares for the rows of `table`. Refuses a type, version or feature that it does not know.
    pub fn new(table: &Table) -> Result<Self> {
        check_supported(table)?;
        if !table.has_rows() {
            return Err(Error::Unsupported(
                "reading the rows of a view or a sequence".into(),
            ));
        }
        let stored = table
            .visible_columns()
            .into_iter()
            .filter(|column| !column.is_virtual());
        let columns: Vec<Column> = stored.cloned().collect();
        let mut by_id: Vec<_> = columns.iter().map(|column| column.id).zip(0..).collect();
        by_id.sort_unstable();
        if by_id.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(Error::Malformed("two columns have the same id".into()));
        }
        let position = |key: &Column| {
            let at = columns.iter().position(|column| column.id == key.id);
            at.ok_or_else(|| {
                Error::Unsupported(format!(
                    "a primary key with the column {:?}, which is not stored or not public,",
                    key.name.as_str()
                ))
            })
        };
        let primary_key: Vec<usize> = table
            .primary_key()?
            .into_iter()
            .map(position)
            .collect::<Result<_>>()?;
        let handle = match (
            table.pk_is_handle,
            table.is_common_handle,
            primary_key.len(),
        ) {
            (false, false, _) => Handle::RowId,
            (true, false, _) => Handle::Integer,
            (false, true, parts @ 1..=MAX_KEY_PARTS) => Handle::Common(parts),
            _ => return Err(Error::Malformed("the clustered index is malformed".into())),
        };
        let is_prefix = |part: usize| {
            let part = table
                .primary_index()
                .and_then(|index| index.columns.get(part));
            part.is_some_and(|part| part.length != -1)
        };
        let plan = |(at, column): (usize, &Column)| {
            let kind = Kind::of(column)?;
            let absent = match primary_key.iter().position(|key| *key == at) {
                Some(part) if handle != Handle::RowId && !is_prefix(part) => Absent::Handle(part),
                Some(_) if handle != Handle::RowId => {
                    Absent::Default(Err(in_column(Fault::Malformed, column)))
                }
                _ => Absent::Default(value_if_absent(column, kind)),
            };
            Ok(Plan { kind, absent })
        };
        let plans = columns
            .iter()
            .enumerate()
            .map(plan)
            .collect::<Result<_>>()?;
        Ok(Self {
            columns,
            plans,
            primary_key,
            handle,
            by_id,
        })
    }

    /// The columns of a decoded row: those of `SELECT *` without the virtual generated ones. Stored generated columns are included,
    /// and must be left out of an `INSERT`.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// The positions in [`Self::columns`] of the primary key, clustered or not. Empty if there is none.
    pub fn primary_key(&self) -> &[usize] {
        &self.primary_key
    }

    /// The `_tidb_rowid` in the key of a row. `None` if the table is clustered.
    pub fn row_id(&self, key: &[u8]) -> Result<Option<i64>> {
        if self.handle != Handle::RowId {
            return Ok(None);
        }
        let row_id = integer_handle(key).ok_or_else(|| in_key(Fault::Malformed))?;
        Ok(Some(row_id))
    }

    /// Decodes a row: one value for each of [`Self::columns`].
    pub fn decode<'a>(&'a self, key: &'a [u8], value: &'a [u8]) -> Result<Vec<Value<'a>>> {
        let mut row = Vec::with_capacity(self.columns.len());
        self.for_each(key, value, |_, value| row.push(value))?;
        Ok(row)
    }

    /// Like [`Self::decode`], without a list: calls `visit` with each position and value, in order. After an error, the caller must
    /// discard what it was given.
    pub fn for_each<'a>(
        &'a self,
        key: &'a [u8],
        value: &'a [u8],
        mut visit: impl FnMut(usize, Value<'a>),
    ) -> Result<()> {
        // Not generic, so that the decoder is compiled here, with this crate's optimization.
        self.visit_row(key, value, &mut visit)
    }

    fn visit_row<'a>(
        &'a self,
        key: &'a [u8],
        value: &'a [u8],
        visit: &mut dyn FnMut(usize, Value<'a>),
    ) -> Result<()> {
        let mut handle = [Datum::Null; MAX_KEY_PARTS];
        self.read_handle(key, &mut handle).map_err(in_key)?;
        let row = self.read_row(value).map_err(|fault| fault.at("the row"))?;
        for (at, (column, plan)) in self.columns.iter().zip(&self.plans).enumerate() {
            let stored = match &row {
                Row::Datums(datums) => datums[at].map(|datum| plan.kind.of_datum(column, datum)),
                Row::Fields(fields) => fields.get(column.id, at).map(|field| match field {
                    Some(bytes) => plan.kind.of_field(column, bytes),
                    None => Ok(Value::Null),
                }),
            };
            let value = match (stored, &plan.absent) {
                (None | Some(Ok(Value::Null)), Absent::Handle(part)) => {
                    plan.kind.of_datum(column, handle[*part])
                }
                (Some(value), _) => value,
                (None, Absent::Default(Ok(default))) => Ok(default.borrowed()),
                (None, Absent::Default(Err(error))) => return Err(error.clone()),
            };
            visit(at, value.map_err(|fault| in_column(fault, column))?);
        }
        Ok(())
    }

    fn read_handle<'a>(
        &self,
        key: &'a [u8],
        parts: &mut [Datum<'a>; MAX_KEY_PARTS],
    ) -> Result<(), Fault> {
        let Handle::Common(count) = self.handle else {
            parts[0] = Datum::Integer(integer_handle(key).ok_or(Fault::Malformed)? as u64);
            return Ok(());
        };
        let (_, handle) = split_row_key(key).ok_or(Fault::Malformed)?;
        let mut rest = handle;
        for part in &mut parts[..count] {
            *part = Datum::read(&mut rest)?;
            if matches!(part, Datum::Null) {
                return Err(Fault::Malformed);
            }
        }
        let is_padded = handle.len() == (handle.len() - rest.len()).max(MIN_COMMON_HANDLE);
        if !is_padded || rest.iter().any(|byte| *byte != 0) {
            return Err(Fault::Malformed);
        }
        Ok(())
    }

    fn read_row<'a>(&self, mut rest: &'a [u8]) -> Result<Row<'a>, Fault> {
        match rest {
            [FORMAT_2, fields @ ..] => return Fields::read(fields).map(Row::Fields),
            [datum::NULL] => rest = &[],
            [datum::VARINT, ..] => {}
            [] | [datum::NULL, ..] => return Err(Fault::Malformed),
            [format, ..] => return Err(Fault::Unknown("row format", *format)),
        }
        let mut datums = vec![None; self.columns.len()];
        while !rest.is_empty() {
            let Datum::Integer(id) = Datum::read(&mut rest)? else {
                return Err(Fault::Malformed);
            };
            let datum = Datum::read(&mut rest)?;
            // Other ids are those of columns that are dropped or not yet public.
            if let Ok(found) = self.by_id.binary_search_by_key(&(id as i64), |(id, _)| *id)
                && datums[self.by_id[found].1].replace(datum).is_some()
            {
                return Err(Fault::Malformed);
            }
        }
        Ok(Row::Datums(datums))
    }
}

pub(crate) fn integer_handle(key: &[u8]) -> Option<i64> {
    let (_, handle) = split_row_key(key)?;
    Some(i64::from_be_bytes(handle.try_into().ok()?) ^ i64::MIN)
}

fn in_key(fault: Fault) -> Error {
    fault.at("the key of the row")
}

#[cold]
fn in_column(fault: Fault, column: &Column) -> Error {
    fault.at(&format!("the value of column {:?}", column.name.as_str()))
}

enum Row<'a> {
    /// Format 1: what it stores for each column of the decoder.
    Datums(Vec<Option<Datum<'a>>>),
    /// Format 2.
    Fields(Fields<'a>),
}

/// A list of little-endian numbers.
#[derive(Clone, Copy)]
enum Numbers<'a> {
    One(&'a [u8]),
    Two(&'a [[u8; 2]]),
    Four(&'a [[u8; 4]]),
}

impl<'a> Numbers<'a> {
    fn read(rest: &mut &'a [u8], count: usize, width: usize) -> Result<Self, Fault> {
        let bytes = rest.split_off(..count * width).ok_or(Fault::Malformed)?;
        Ok(match width {
            1 => Self::One(bytes),
            2 => Self::Two(bytes.as_chunks().0),
            _ => Self::Four(bytes.as_chunks().0),
        })
    }

    fn get(self, at: usize) -> Option<u32> {
        match self {
            Self::One(all) => all.get(at).map(|number| u32::from(*number)),
            Self::Two(all) => all.get(at).map(|number| u16::from_le_bytes(*number).into()),
            Self::Four(all) => all.get(at).map(|number| u32::from_le_bytes(*number)),
        }
    }

    fn iter(self) -> impl Iterator<Item = u32> {
        (0..).map_while(move |at| self.get(at))
    }

    fn find(self, number: u32) -> Option<usize> {
        match self {
            Self::One(all) => all.binary_search_by_key(&number, |one| u32::from(*one)),
            Self::Two(all) => {
                all.binary_search_by_key(&number, |one| u16::from_le_bytes(*one).into())
            }
            Self::Four(all) => all.binary_search_by_key(&number, |one| u32::from_le_bytes(*one)),
        }
        .ok()
    }
}

/// A row of format 2 whose ids are sorted and whose offsets are within its data.
struct Fields<'a> {
    ids: Numbers<'a>,
    null_ids: Numbers<'a>,
    ends: Numbers<'a>,
    data: &'a [u8],
}

impl<'a> Fields<'a> {
    fn read(mut rest: &'a [u8]) -> Result<Self, Fault> {
        let [flags] = take(&mut rest)?;
        if flags & !(LARGE | HAS_CHECKSUM) != 0 {
            return Err(Fault::Unknown("flag byte", flags));
        }
        let count = usize::from(u16::from_le_bytes(take(&mut rest)?));
        let nulls = usize::from(u16::from_le_bytes(take(&mut rest)?));
        let (id_width, end_width) = if flags & LARGE == 0 { (1, 2) } else { (4, 4) };
        let ids = Numbers::read(&mut rest, count, id_width)?;
        let null_ids = Numbers::read(&mut rest, nulls, id_width)?;
        let ends = Numbers::read(&mut rest, count, end_width)?;
        let size = count.checked_sub(1).and_then(|last| ends.get(last));
        let data = rest
            .split_off(..size.unwrap_or(0) as usize)
            .ok_or(Fault::Malformed)?;
        let mut checksums = 0;
        if flags & HAS_CHECKSUM != 0 {
            let [header] = take(&mut rest)?;
            if header & 7 > 2 {
                return Err(Fault::Unknown("checksum version", header & 7));
            }
            checksums = if header & 8 == 0 { 4 } else { 8 };
        }
        // An id that is out of order would not be found, and its column would get the default.
        let ascends = |ids: Numbers<'_>| ids.iter().is_sorted_by(|a, b| a < b);
        if rest.len() != checksums
            || !ascends(ids)
            || !ascends(null_ids)
            || !ends.iter().is_sorted()
        {
            return Err(Fault::Malformed);
        }
        Ok(Self {
            ids,
            null_ids,
            ends,
            data,
        })
    }

    /// The bytes of a column, `Some(None)` if it is stored as `NULL`, and `None` if it is not stored.
    fn get(&self, id: i64, position: usize) -> Option<Option<&'a [u8]>> {
        let id = u32::try_from(id).ok()?;
        // Most rows store all columns in their order, or all but the first, which is the handle.
        let likely = [position.wrapping_sub(1), position]
            .into_iter()
            .find(|at| self.ids.get(*at) == Some(id));
        let Some(at) = likely.or_else(|| self.ids.find(id)) else {
            return self.null_ids.find(id).map(|_| None);
        };
        let start = self.ends.get(at.wrapping_sub(1)).unwrap_or(0);
        Some(Some(
            &self.data[start as usize..self.ends.get(at)? as usize],
        ))
    }
}
