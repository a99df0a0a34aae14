//! What a change stream is started with.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use pitr_budget::MemoryBudget;
use pitr_budget::spill::SpillDir;

use crate::tls::Security;

/// Budget of a stream that is given none.
const DEFAULT_BUDGET: u64 = 1 << 30;

/// Bounds of one stream.
#[derive(Clone, Debug)]
pub struct CdcOptions {
    /// What everything held here is reserved from. Shared with whoever takes the events.
    pub budget: Arc<MemoryBudget>,
    /// Where events and long values go when their share of the memory is full; without it
    /// subscriptions end at once.
    pub spill: Option<Arc<SpillDir>>,
    /// Bytes of events that may wait in memory for the user.
    pub queue_limit: usize,
    /// Bytes of rows of unfinished transactions in memory.
    pub prewrite_limit: usize,
    /// How long the stream is not read while memory and disk are full, before subscriptions are
    /// given back.
    pub patience: Duration,
    /// How long a new stream may take to its first event.
    pub first_answer: Duration,
    /// Certificates, if the store has TLS.
    pub security: Security,
}

impl CdcOptions {
    /// An eighth of the budget for events, a quarter for unfinished transactions: the rest stays
    /// for those who take the events.
    pub fn new(budget: Arc<MemoryBudget>, spill: Option<Arc<SpillDir>>) -> Self {
        let limit = usize::try_from(budget.limit()).unwrap_or(usize::MAX);
        CdcOptions {
            budget,
            spill,
            queue_limit: limit / 8,
            prewrite_limit: limit / 4,
            patience: Duration::from_secs(1),
            first_answer: Duration::from_secs(30),
            security: Security::default(),
        }
    }
}

impl Default for CdcOptions {
    /// A budget of its own of 1 GiB, and no disk.
    fn default() -> Self {
        CdcOptions::new(MemoryBudget::new(DEFAULT_BUDGET), None)
    }
}

/// Where a store listens, asked at each connect: a store may come back elsewhere.
#[derive(Clone)]
pub struct Address(Arc<dyn Fn() -> Asked + Send + Sync>);

type Asked = Pin<Box<dyn Future<Output = String> + Send>>;

impl Address {
    /// Always the same.
    pub fn fixed(address: impl Into<String>) -> Self {
        let address = address.into();
        Address::asked(move || std::future::ready(address.clone()))
    }

    /// What `ask` says at the moment; it should not take longer than a connect may.
    pub fn asked<F, A>(ask: F) -> Self
    where
        F: Fn() -> A + Send + Sync + 'static,
        A: Future<Output = String> + Send + 'static,
    {
        Address(Arc::new(move || Box::pin(ask())))
    }

    pub(super) fn ask(&self) -> Asked {
        (self.0)()
    }
}

impl From<&str> for Address {
    fn from(address: &str) -> Self {
        Address::fixed(address)
    }
}
