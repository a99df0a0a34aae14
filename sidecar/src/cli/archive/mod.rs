//! The commands below `archive`. [`copy`] and [`repair`] write; the others only read.
//!
//! `archive ls`, `stat`, `cat`, `find`: what is in an archive, without a cluster. The work is that of
//! [`pitr_archive::inspect`]; here it is asked for and printed. Damage never stops a verb: it is told
//! on stderr, everything that is whole is printed, and the verb ends with code 20.

pub(super) mod cat;
pub(super) mod copy;
mod find;
pub(super) mod key;
mod lines;
pub(super) mod ls;
mod printer;
pub(super) mod record;
mod repair;
pub(super) mod stat;
mod window;

use std::num::NonZeroUsize;

use clap::Subcommand;
use pitr_archive::Damage;
use pitr_archive::inspect::InspectError;
use pitr_failure::{Code, Exit, Failure, advice, command};

use super::reading::reading;
use super::{Outcome, interruptible, output};

/// The verbs.
#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List the objects of an archive and the periods that they cover.
    Ls(ls::Args),
    /// Show totals by store, region, table and column family, the recovery window, and any damage.
    Stat(stat::Args),
    /// Print the contents of a meta, log file, checkpoint or `backupmeta`.
    Cat(cat::Args),
    /// List all records of a key in the order in which they were archived.
    Find(Box<find::Args>),
    /// Copy an archive to a second storage, once or continuously.
    Copy(copy::Args),
    /// Replace damaged or lost objects with checked ones from a copy.
    Repair(repair::Args),
}

/// Runs one of them.
pub(super) async fn run(verb: Verb) -> Outcome {
    match verb {
        Verb::Ls(args) => {
            interruptible(|| reading(args.storage.storage.clone(), ls::run(args))).await
        }
        Verb::Stat(args) => {
            interruptible(|| reading(args.storage.storage.clone(), stat::run(args))).await
        }
        Verb::Cat(args) => {
            interruptible(|| reading(args.storage.storage.clone(), cat::run(args))).await
        }
        Verb::Find(args) => {
            interruptible(|| reading(args.storage.storage.clone(), find::run(*args))).await
        }
        Verb::Copy(args) if args.follow => Box::pin(copy::follow(args)).await,
        Verb::Copy(args) => interruptible(|| copy::run(args)).await,
        Verb::Repair(args) => interruptible(|| repair::run(args)).await,
    }
}

/// How a verb ends that could not look into the archive; `place` is what it was to look at.
fn failure(error: InspectError, place: String) -> Failure {
    let what = error.to_string();
    let told = |code| Failure::new(code, what).at(place);
    match error {
        InspectError::NoSuchObject => told(Code::ObjectNotFound).action(advice![
            command!["archive ls", Archive],
            " lists the objects"
        ]),
        InspectError::UnreferencedLog => told(Code::UnreferencedLog),
        InspectError::UnknownKind => told(Code::OpaqueObject),
        InspectError::Archive(error) => error.into(),
        InspectError::Storage(error) => error.into(),
        InspectError::Worker(error) => Failure::from_error(Code::Internal, &error),
    }
}

/// Damage that was met on the way: told at once, judged at the end.
#[derive(Debug, Default)]
struct Damages {
    first: Option<Damage>,
    count: usize,
}

impl Damages {
    /// Tells it on stderr.
    fn meet(&mut self, damage: Damage) {
        output::say(&format!("damaged: {}: {}", damage.object, damage.what));
        self.count += 1;
        self.first.get_or_insert(damage);
    }

    /// Whether there was any.
    fn any(&self) -> bool {
        self.count > 0
    }

    /// The end of the verb: code 20 if there was any.
    fn judge(self, uri: &str) -> Outcome {
        let Some(first) = self.first else {
            return Ok(Exit::Ok);
        };
        let others = match NonZeroUsize::new(self.count - 1) {
            None => String::new(),
            Some(n) => format!(" (and {n} more)"),
        };
        Err(Failure::new(
            Code::ArchiveDamaged,
            format!("the archive is damaged: {}{others}", first.what),
        )
        .at(format!("{} in {uri}", first.object)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_damage_is_named_and_the_others_are_counted() {
        assert_eq!(Damages::default().judge("memory:///"), Ok(Exit::Ok));
        let mut damages = Damages::default();
        for object in ["a", "b", "c"] {
            damages.meet(Damage::new(object, "cut"));
        }
        assert!(damages.any());
        let failure = damages.judge("memory:///").unwrap_err();
        assert_eq!(failure.exit(), Exit::Damage);
        assert_eq!(failure.place, "a in memory:///");
        assert!(failure.what.contains("and 2 more"), "{failure}");
    }
}
