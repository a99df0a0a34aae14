//! Tables with their definitions.

use std::sync::Arc;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::ranges::RawRange;
use pitr_rows::catalog::{self, Database, Partition};
use pitr_rows::{Error, keys};

use crate::{Judgement, Name};

/// A table, a view or a sequence at one time.
#[derive(Clone, Debug)]
pub struct Table {
    /// Its database.
    pub database: Arc<Database>,
    /// Its definition.
    pub info: Arc<catalog::Table>,
}

impl Table {
    /// Its name at that time.
    pub fn name(&self) -> Name {
        Name {
            database: self.database.name.original.clone(),
            table: Some(self.info.name.original.clone()),
        }
    }

    /// The keys of its rows, in ascending order. A view and a sequence have none.
    pub fn ranges(&self) -> Vec<RawRange> {
        let mut ids = self.info.physical_ids();
        ids.sort_unstable();
        ids.into_iter().map(keys::rows).collect()
    }

    /// The table with only the named partitions; with all if none is named.
    pub(crate) fn with_partitions(&self, names: &[String]) -> Table {
        let mut table = self.clone();
        if !names.is_empty()
            && let Some(partitioning) = &mut Arc::make_mut(&mut table.info).partition
        {
            let is_named = |it: &Partition| names.iter().any(|name| it.name.matches(name));
            partitioning.definitions.retain(is_named);
        }
        table
    }

    /// Explains an error of the decoder about this table.
    pub fn failure(&self, error: &Error) -> Failure {
        decoding_failure(error).at(format!("the table {}", self.name()))
    }
}

pub(crate) fn decoding_failure(error: &Error) -> Failure {
    let code = match error {
        Error::Unsupported(_) => Code::UnsupportedTable,
        Error::Malformed(_) => Code::UndecodableRecord,
        Error::InvalidInput(_) => Code::BadArguments,
    };
    Failure::new(code, error.to_string())
}

/// What a name refers to.
#[derive(Clone, Debug)]
pub struct Selected {
    /// The point in time.
    pub at: Ts,
    /// The database.
    pub database: Arc<Database>,
    /// Whether the name was that of the database.
    pub is_database: bool,
    /// The named table, or all tables, views and sequences of the database, ordered by name.
    pub tables: Vec<Table>,
    /// Why the time is not the end of the period.
    pub note: Option<String>,
    /// Whether `tables` are all that the database had. Empty for a named table.
    pub completeness: Judgement,
}

/// One definition of a table.
#[derive(Clone, Debug)]
pub struct TableVersion {
    /// The first point in time at which it applied.
    pub from: Ts,
    /// The last one.
    pub to: Ts,
    /// The table.
    pub table: Table,
}
