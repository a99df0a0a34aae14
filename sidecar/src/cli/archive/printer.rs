//! Prints what `archive cat` and `archive find` come by: records on stdout, damage on stderr.

use std::ops::ControlFlow;

use indicatif::ProgressBar;
use pitr_archive::Damage;
use pitr_archive::inspect::{Findings, Record};
use pitr_failure::Failure;

use super::super::output::{self, Lines};
use super::Damages;

/// See the module; `print` gives a record its form.
pub(super) struct Printer<P> {
    out: Lines,
    /// Counts metas.
    bar: ProgressBar,
    print: P,
    damages: Damages,
    failed: Option<Failure>,
}

impl<P: FnMut(&mut Lines, &Record<'_>) -> Result<(), Failure>> Printer<P> {
    pub(super) fn new(json: bool, bar: ProgressBar, print: P) -> Self {
        Printer {
            out: Lines::new(json),
            bar,
            print,
            damages: Damages::default(),
            failed: None,
        }
    }

    /// For what is no record.
    pub(super) fn out(&mut self) -> &mut Lines {
        &mut self.out
    }

    /// The damage that was met.
    pub(super) fn end(self) -> Result<Damages, Failure> {
        self.failed.map_or(Ok(self.damages), Err)
    }

    /// A search ends when nobody reads any more.
    fn flow(&self) -> ControlFlow<()> {
        match self.failed.is_some() || output::is_refused() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }
}

impl<P: FnMut(&mut Lines, &Record<'_>) -> Result<(), Failure>> Findings for Printer<P> {
    fn record(&mut self, record: &Record<'_>) -> ControlFlow<()> {
        self.failed = (self.print)(&mut self.out, record).err();
        self.flow()
    }

    fn damage(&mut self, damage: Damage) {
        // In the order in which it was met.
        self.out.flush();
        self.damages.meet(damage);
    }

    /// Each meta's findings are seen when they are made, not at the end of the archive.
    fn meta(&mut self) -> ControlFlow<()> {
        self.bar.inc(1);
        self.out.flush();
        self.flow()
    }
}
