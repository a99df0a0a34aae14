//! Long-term states in the sequences. The [seven years](crate::seven_years) check the calendar, and what expires.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pitr_catalog::catalog;
use pitr_catalog::states::{Name, PolicyChange, store};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::Begin;
use pitr_retention::long_term::store_policy;
use pitr_retention::states::{self, NewState};

use crate::calendar::{Month, ZONE};
use crate::copy::LogState;
use crate::oracle::{Oracle, Quality, Selection};
use crate::{Invariant, Violation, World};

/// The month in which every sequence begins.
const FIRST_MONTH: Month = Month::new(2025, 1);

/// The times that must outlast their log.
#[derive(Clone, Debug, Default)]
pub(crate) struct PromisedStates {
    /// Those whose `keep --only` has succeeded, and whose release has not begun.
    named: BTreeMap<u8, Ts>,
    has_monthly_policy: bool,
    month_end: Option<Ts>,
}

impl PromisedStates {
    /// Called before a truncation is allowed to delete any log.
    pub fn before_truncation(&mut self, oracle: &Oracle) {
        if !self.has_monthly_policy {
            return;
        }
        let at = FIRST_MONTH.last_second();
        if oracle.worst(Selection::All, at, &Default::default()) == Quality::Exact {
            self.month_end = Some(at);
        }
    }
}

impl World {
    /// `keep NAME --only`.
    pub(crate) async fn create_state(&self, name: Name, at: Ts) -> Result<(), Failure> {
        let new = NewState {
            at,
            periods: Vec::new(),
            name: Some(name),
        };
        let (timeline, temp_dir) = (self.timeline(self.shared()).await?, self.temp_dir());
        Box::pin(states::create(&timeline, &new, &temp_dir, Arc::default())).await?;
        Ok(())
    }

    pub(crate) async fn keep_only(&mut self, number: u8, at: Ts) -> Result<(), Failure> {
        let name = Name {
            name: format!("state{number}"),
            expires: None,
        };
        self.create_state(name, at).await?;
        self.model.states.named.insert(number, at);
        Ok(())
    }

    pub(crate) async fn release_state(&mut self, number: u8) -> Result<(), Failure> {
        self.model.states.named.remove(&number);
        let archive = catalog::open(&self.shared()).await?;
        states::release(&archive, &format!("state{number}")).await?;
        Ok(())
    }

    pub(crate) async fn keep_monthly(&mut self) -> Result<(), Failure> {
        let change = PolicyChange {
            monthly: Some(12),
            timezone: Some(ZONE.to_owned()),
            ..PolicyChange::default()
        };
        store_policy(&self.shared(), &change).await?;
        self.model.states.has_monthly_policy = true;
        Ok(())
    }

    /// No state may have wrong data, and an archive that was never harmed must restore the promised ones exactly.
    pub(crate) async fn check_states(&self) -> Result<(), Violation> {
        let states = &self.model.states;
        let mut promised: BTreeSet<_> = states.named.values().copied().collect();
        promised.extend(states.month_end);

        let mut times = promised.clone();
        match store::read(&self.shared()).await {
            Ok(index) => times.extend(index.states.iter().map(|state| state.at)),
            Err(failure) => self.check_failure(&failure)?,
        }

        let is_intact = !self.was_harmed && self.log_state == LogState::Running;
        for at in times {
            let question = self
                .question(&self.storage, Some(at), Selection::All)
                .unpromised();
            let answer = self
                .restore(self.storage.fork(), &question, Begin::Newest)
                .await;
            let judged = self.judge(&question, answer)?;
            if is_intact && promised.contains(&at) && judged != Ok(Quality::Exact) {
                return Invariant::NothingPromisedIsDeleted
                    .violated(format!("the long-term state of {at} is {judged:?}"));
            }
        }
        Ok(())
    }
}
