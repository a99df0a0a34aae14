//! The tables of TiDB at past points in time, without a cluster. [`pitr_queries`] reads the keys, and [`pitr_rows`] decodes them.
//!
//! | module | what it does |
//! |---|---|
//! | [`name`] | the names of databases and tables, as users type them |
//! | [`table`] | a table with its definition at one time |
//! | [`verdict`] | which doubts about an archive concern rows |
//! | [`catalog`] | databases, tables and DDL jobs in a period, and where the rows of a table are read |
//! | [`export`] | tables as SQL or CSV files |
//! | [`changes`] | the transactions of a table, and the versions of a row |
//! | [`undo`] | SQL that undoes changes |
//! | [`zone`] | the time zone of both |
//! | [`restored`] | turns off TTL jobs and GC in a restored cluster |

pub mod catalog;
pub mod changes;
pub mod export;
pub mod name;
pub mod restored;
pub mod table;
pub mod undo;
pub mod verdict;
pub mod zone;

pub use catalog::{Catalog, Since, Source};
pub use name::Name;
pub use table::{Selected, Table, TableVersion};
pub use verdict::Judgement;
pub use zone::Zone;
