//! Looks into an archive without restoring it.
//!
//! | function | what it tells |
//! |---|---|
//! | [`list()`] | the objects, and what their names say |
//! | [`totals()`] | sums by store, region, table and column family; what is damaged, as far as metas and sizes show it |
//! | [`contents()`] | what an object holds |
//! | [`search()`] | the records of a key |
//! | [`commits()`] | when something was committed in a short span of time |
//!
//! Metas are looked at one after the other and slices one by one, so that the size of the archive does not matter to
//! memory. Damage ends nothing: it is handed over as everything else is, and what is whole behind it follows.

mod commits;
mod contents;
mod findings;
mod objects;
mod record;
mod search;
mod slices;
mod span;
mod totals;

pub use commits::commits;
pub use contents::{Contents, contents};
pub use findings::{Findings, InspectError};
pub use objects::{Name, SPEED_TEST_PREFIX, list, read_name};
pub use record::{Op, Record};
pub use search::{Keys, Wanted, search};
pub use span::Span;
pub use totals::{Amount, Objects, Totals, totals};
