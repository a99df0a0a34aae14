//! `tables`: the databases and tables of TiDB in an archive.

mod args;
pub(super) mod ddl;
pub(super) mod export;
pub(super) mod history;
pub(super) mod ls;
pub(super) mod undo;

#[cfg(test)]
pub(super) use self::args::Judged;
use super::reading::reading;
use super::{Outcome, interruptible};

/// What can be done with them.
#[derive(Debug, clap::Subcommand)]
pub enum Verb {
    /// List databases and tables, including dropped, truncated and renamed ones.
    Ls(ls::Args),
    /// List DDL jobs with their times and statements.
    Ddl(ddl::Args),
    /// Write a table or a database, as it was, into a directory as SQL or CSV.
    Export(export::Args),
    /// List the transactions that changed a table, or the versions of a row.
    History(history::Args),
    /// Write SQL that undoes a transaction or a period, without overwriting later changes.
    Undo(undo::Args),
}

/// Runs the verb.
pub async fn run(verb: Verb) -> Outcome {
    match verb {
        Verb::Ls(args) => interruptible(|| reading(args.past.url(), ls::run(args))).await,
        Verb::Ddl(args) => interruptible(|| reading(args.past.url(), ddl::run(args))).await,
        Verb::Export(args) => interruptible(|| reading(args.past.url(), export::run(args))).await,
        Verb::History(args) => interruptible(|| reading(args.past.url(), history::run(args))).await,
        Verb::Undo(args) => interruptible(|| reading(args.past.url(), undo::run(args))).await,
    }
}
