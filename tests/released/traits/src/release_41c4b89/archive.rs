//! The trait of `pitr-archive`.

use std::ops::ControlFlow;

use pitr_archive::Damage;
use pitr_archive::inspect::{Findings, Record};

/// Collects the damage that is found before the first record.
pub struct DamageCollector(pub Vec<Damage>);

impl Findings for DamageCollector {
    fn record(&mut self, _record: &Record<'_>) -> ControlFlow<()> {
        ControlFlow::Break(())
    }

    fn damage(&mut self, damage: Damage) {
        self.0.push(damage);
    }

    fn meta(&mut self) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}
