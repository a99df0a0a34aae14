//! The source cluster of a planned switch.

use async_trait::async_trait;
use futures::future::{LocalBoxFuture, join_all};
use pitr_archive::Archive;
use pitr_catalog::lineage::{self, Relation};
use pitr_cluster::kv::{LockMode, resolve_locks};
use pitr_cluster::stores::StoreChannels;
use pitr_coordinator::store_counts::{COUNTERS, Counts, Readings, changes};
use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_tasks::preflight::own_log_backup::OwnLogs;
use pitr_tikv::cluster::task_state::StateOnStore;
use pitr_tikv::cluster::{Cluster, flush, members, tidb};

use crate::cluster::{Bypass, SourceCluster};

#[async_trait]
impl SourceCluster for Cluster {
    fn writes_to<'a>(&'a self, archive: &'a Archive) -> LocalBoxFuture<'a, Result<bool, Failure>> {
        Box::pin(async {
            match lineage::check_cluster(self, archive.storage()).await {
                // The archive of a stopped log lacks the later writes.
                Ok(relation) => Ok(relation == Relation::Continued),
                Err(failure) if lineage::is_other_history(&failure) => Ok(false),
                Err(failure) => Err(failure),
            }
        })
    }

    async fn flush(&self) -> bool {
        flush::request(self, None).await
    }

    async fn why_log_is_stopped(&self, keys: &[RawRange]) -> Result<Option<String>, Failure> {
        let (tasks, _) = self.tasks.list().await?;
        let keys = EncodedRange::of_user_keys(keys);
        let Some(task) = tasks.iter().find(|task| task.logs_any_of(&keys)) else {
            return Ok(Some("it has no task".to_owned()));
        };
        if task.paused {
            return Ok(Some(format!("task {} is paused", task.name)));
        }

        let stores = members::stores(self).await?;
        let own_logs = OwnLogs::read(self, &stores).await?;
        let start = Ts::new(task.info.start_ts);
        let states: Vec<_> = members::task_on_stores(&stores, &task.name)
            .iter()
            .map(|store| own_logs.state(&task.name, start, store))
            .collect();

        // One sidecar is enough, because it captures the stores that have none.
        let reason = if states.iter().all(|state| *state == StateOnStore::NoSidecar) {
            Some("no sidecar is running")
        } else if states.contains(&StateOnStore::NotCoordinated) {
            Some("no coordinator is running")
        } else {
            None
        };
        Ok(reason.map(str::to_owned))
    }

    async fn resolve_dead_locks(&self, keys: &[RawRange]) -> Result<(), Failure> {
        let (stores, now) = (StoreChannels::new(self.pd.clone()), self.now().await?);
        for range in EncodedRange::of_user_keys(keys) {
            resolve_locks(&stores, range, now, LockMode::LeaveAlive).await?;
        }
        Ok(())
    }

    async fn find_bypass(&self, archive: &str, earlier: &mut Readings) -> Result<Bypass, Failure> {
        let (found, _) = self.etcd.get_prefix(COUNTERS.as_bytes()).await?;
        let stored = found.iter().filter_map(|found| {
            Some((
                found.key.ends_with(archive.as_bytes()),
                serde_json::from_slice::<Readings>(&found.value).ok()?,
            ))
        });
        // The standby may follow a copy, whose URL the source does not know.
        let own = stored
            .max_by_key(|(is_own, readings)| (*is_own, readings.values().map(|(at, _)| *at).max()));
        let (recorded, mut current) = (
            own.map(|(_, readings)| readings).unwrap_or_default(),
            Readings::new(),
        );
        let (stores, mut problem) = (self.tikv_stores().await?, None);
        let read = async |store| {
            let published = super::stores::publish(self, store).await;
            let page = super::stores::metrics_of(self, store).await;
            (page.map(|page| Counts::read(&page)), published)
        };
        let readings = join_all(stores.iter().map(read)).await;
        for (store, (counts, published)) in stores.iter().zip(readings) {
            let id = store.id;
            if let Err(why) = published {
                problem = Some(format!("its store {id} is not reachable: {why}"));
            }
            problem = match (&counts, earlier.get(&id).or(recorded.get(&id))) {
                (Err(why), _) => Some(format!(
                    "the metrics of its store {id} cannot be read: {why}"
                )),
                _ if !recorded.contains_key(&id) => Some(format!(
                    "no coordinator has read the counters of its store {id}"
                )),
                (Ok(counts), Some((_, before))) if counts.has_restarted_since(before) => {
                    Some(format!("its store {id} has just restarted"))
                }
                _ => problem,
            };
            current.extend(counts.map(|counts| (id, (0, counts))));
        }
        let has_tidb = tidb::schema(self).await.is_some();
        if [&recorded, &*earlier]
            .into_iter()
            .any(|before| !changes(before, &current, Ts::ZERO, has_tidb).is_empty())
        {
            return Ok(Bypass::Pending);
        }
        if earlier.is_empty() {
            *earlier = recorded;
        }
        Ok(problem.map_or(Bypass::None, Bypass::Unknown))
    }
}
