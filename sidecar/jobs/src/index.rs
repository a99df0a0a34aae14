//! Keeps the archives quick to read: copies new metas into [their index](pitr_archive::meta_index), adopts into the catalog what other
//! versions and tools have added, and measures once a day what an archive costs. Only in one process, but two at a time do no harm.

use std::time::{Duration, Instant};

use pitr_archive::{Env, meta_index};
use pitr_catalog::catalog;
use pitr_catalog::unreadable::ReadProbe;
use pitr_failure::Failure;
use pitr_format::object_name::CHECKPOINT_DIR;
use pitr_recovery_window::archive_cost::measure_daily;
use pitr_storage::SharedStorage;

use crate::{CHECK_INTERVAL, Host, Job, Load};

/// Metas that are newer than the index are read one by one, so it follows them closely. With nothing to do this takes two requests.
const INTERVAL: Duration = Duration::from_secs(30);
/// Each step reads the checkpoints of all stores. At a fixed interval, most of these reads in a large cluster would be for few metas.
const INTERVAL_PER_STORE: Duration = Duration::from_secs(2);
/// Steps that are done without a pause: the first index of an archive takes one for 4,096 metas. A server that does not list what was
/// written would want them for ever.
const ROUNDS: usize = 64;
/// How often to check whether the archive was measured today. Another process may have done it.
const MEASURE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Maintains the meta index and the catalog.
#[derive(Default)]
pub struct Index {
    measured: Option<Instant>,
    flush_interval: Duration,
    /// The checkpoints in the archive when metas were last indexed.
    stores: u32,
}

impl Index {
    /// In a large cluster, the index is extended only once in each `flush_interval`.
    pub fn new(flush_interval: Duration) -> Self {
        Index {
            flush_interval,
            ..Index::default()
        }
    }

    fn interval(&self) -> Duration {
        let for_stores = INTERVAL_PER_STORE * self.stores;
        for_stores.min(self.flush_interval).max(INTERVAL)
    }
}

impl<H: Host> Job<H> for Index {
    const FAILURE: &'static str = "the index or the catalog of the archive is not up to date, so restores may take longer to begin";

    fn pause(&self) -> Duration {
        self.interval()
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let storage = host.open_archive()?;
        let measures = self
            .measured
            .is_none_or(|at| at.elapsed() >= MEASURE_CHECK_INTERVAL);
        let (name, ranges) = (host.task_name().to_owned(), host.ranges().to_vec());
        let interval = self.interval();
        let working = host.execute(Load::Metadata, async move |workspace| {
            let storage: SharedStorage = ReadProbe::new(storage, &workspace.env);
            if measures
                && let Err(error) = meta_index::add_key_sections(&storage, &workspace.env).await
            {
                tracing::info!(%error, "cannot add key sections to the index");
            }
            // Each step is useful without the others.
            let indexed = index_metas(&storage, &workspace.env).await;
            if !measures {
                return indexed;
            }
            let maintained = catalog::maintain(&storage, &name, &ranges).await;
            let measured =
                index_during(measure_daily(&storage), &storage, &workspace.env, interval).await;
            indexed.and_then(|metas| maintained.and(measured).map(|()| metas))
        });
        let metas = working.await?;
        if measures {
            self.measured = Some(Instant::now());
        }

        if metas > 0 && self.flush_interval > INTERVAL {
            let storage = host.open_archive()?;
            let checkpoints = storage.list(CHECKPOINT_DIR).await?;
            self.stores = u32::try_from(checkpoints.len()).unwrap_or(u32::MAX);
        }
        Ok(())
    }
}

/// Keeps the index current during `work`. A listing of a large archive takes minutes.
async fn index_during<T>(
    work: impl Future<Output = T>,
    storage: &SharedStorage,
    env: &Env,
    interval: Duration,
) -> T {
    let indexing = async {
        loop {
            tokio::time::sleep(interval).await;
            if let Err(failure) = Box::pin(index_metas(storage, env)).await {
                tracing::info!(reason = failure.one_line(), "cannot extend the index");
            }
        }
    };
    tokio::select! {
        biased;
        result = work => result,
        never = indexing => never,
    }
}

/// Returns how many metas were copied.
async fn index_metas(storage: &SharedStorage, env: &Env) -> Result<u64, Failure> {
    let mut metas = 0;
    for _ in 0..ROUNDS {
        let extension = meta_index::extend(storage, env).await?;
        metas += extension.metas;
        if extension.is_done {
            break;
        }
    }
    Ok(metas)
}

#[cfg(test)]
mod tests {
    use pitr_storage::fault::{FaultPlan, FaultyStorage};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_measurement_does_not_delay_the_index() {
        let inner = pitr_storage::open_url("memory://").unwrap();
        let counted = FaultyStorage::new(inner, FaultPlan::none());
        let (storage, env): (SharedStorage, _) = (counted.clone(), Env::default());
        index_metas(&storage, &env).await.unwrap();
        let per_run = counted.counters().lists;

        let measurement = tokio::time::sleep(INTERVAL * 7 / 2);
        index_during(measurement, &storage, &env, INTERVAL).await;
        assert_eq!(counted.counters().lists, 4 * per_run);
    }

    #[test]
    fn a_large_cluster_is_indexed_once_in_each_flush_interval() {
        let seconds = |flush_seconds, stores| {
            let index = Index {
                stores,
                ..Index::new(Duration::from_secs(flush_seconds))
            };
            index.interval().as_secs()
        };
        let by_stores = [0, 10, 30, 100, 1000].map(|stores| seconds(180, stores));
        assert_eq!(by_stores, [30, 30, 60, 180, 180]);
        assert_eq!(seconds(10, 100), 30);
    }
}
