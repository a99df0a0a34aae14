//! Writing checkpoints to PD, which only a [`CheckpointPermit`] allows.
//!
//! PD itself compares in the transaction of each write: the permit holds conditions, not an answer from before.

use pitr_cluster::etcd::{compare, op};
use pitr_cluster::tasks::{TaskError, TaskRegistry, keys};
use pitr_format::Ts;
use pitr_proto::etcdserverpb as pb;

/// Attempts of a compare-and-set before it is called contended.
const CAS_ATTEMPTS: usize = 8;

/// Allows to write the checkpoints of one registration of a task, for as long as its conditions hold in PD.
#[derive(Clone, Debug)]
pub struct CheckpointPermit {
    task: String,
    /// Revision of the task's registration.
    registered: i64,
    conditions: Vec<pb::Compare>,
}

impl CheckpointPermit {
    /// Only for [`crate::election`], [`crate::store_authority`] and [`CheckpointPermit::of_paused_task`].
    pub(crate) fn new(task: &str, registered: i64, mut conditions: Vec<pb::Compare>) -> Self {
        conditions.push(compare::unchanged(keys::info(task), registered));
        CheckpointPermit {
            task: task.to_owned(),
            registered,
            conditions,
        }
    }

    /// For an operator who moves the checkpoint of a task while it is paused, so that nobody else raises it.
    pub fn of_paused_task(task: &str, registered: i64) -> Self {
        let is_paused = compare::exists(keys::pause(task));
        CheckpointPermit::new(task, registered, vec![is_paused])
    }

    /// Raises `central_global` to `ts` and returns what PD holds afterwards: `ts` or a larger value that was there before. Never
    /// lowers it. Fails if the registration is gone, also when another task of the same name exists: its archive has nothing
    /// of this one.
    pub async fn raise_global(&self, tasks: &TaskRegistry, ts: Ts) -> Result<Ts, TaskError> {
        keys::check_name(&self.task)?;
        let key = keys::global_checkpoint(&self.task);
        for _ in 0..CAS_ATTEMPTS {
            let (now, seen) = tasks
                .read_global(&self.task)
                .await?
                .unwrap_or((Ts::ZERO, 0));
            let mut operations = Vec::new();
            if now < ts {
                operations.push(op::put(key.clone(), encode(ts)));
            }
            // Also when there is nothing to write: a stopped task must not look published.
            let mut conditions = self.conditions.clone();
            conditions.push(compare::unchanged(key.clone(), seen));
            if tasks.etcd().txn(conditions, operations).await?.succeeded {
                return Ok(now.max(ts));
            }
            self.check_registration(tasks).await?;
        }
        Err(TaskError::Contended { key })
    }

    /// Records what a store wrote into its `.ts` object; fails if the registration is gone.
    pub async fn set_storage(
        &self,
        tasks: &TaskRegistry,
        store_id: u64,
        ts: Ts,
    ) -> Result<(), TaskError> {
        keys::check_name(&self.task)?;
        let key = keys::storage_checkpoint(&self.task, store_id);
        let put = op::put(key.clone(), encode(ts));
        let written = tasks.etcd().txn(self.conditions.clone(), vec![put]).await?;
        if written.succeeded {
            return Ok(());
        }
        self.check_registration(tasks).await?;
        Err(TaskError::Contended { key })
    }

    async fn check_registration(&self, tasks: &TaskRegistry) -> Result<(), TaskError> {
        match tasks.registration(&self.task).await? {
            Some((_, revision)) if revision == self.registered => Ok(()),
            _ => Err(TaskError::NotFound {
                name: self.task.clone(),
            }),
        }
    }
}

fn encode(ts: Ts) -> Vec<u8> {
    ts.get().to_be_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use pitr_cluster::tasks::Task;
    use pitr_playground::etcd::memory::MemoryEtcd;
    use pitr_proto::backup::StreamBackupTaskInfo;

    use super::*;

    /// A registry with the task `t`, and the revision of its registration.
    async fn registry() -> (TaskRegistry, i64) {
        let tasks = TaskRegistry::new(Arc::new(MemoryEtcd::default()).client());
        let registered = register(&tasks).await;
        (tasks, registered)
    }

    async fn register(tasks: &TaskRegistry) -> i64 {
        let task = Task {
            name: "t".to_owned(),
            info: StreamBackupTaskInfo::default(),
            ranges: vec![(Bytes::from_static(b"a"), Bytes::from_static(b"z"))],
            paused: false,
        };
        tasks.start(&task).await.unwrap();
        tasks.registration("t").await.unwrap().unwrap().1
    }

    fn permit(registered: i64) -> CheckpointPermit {
        CheckpointPermit::new("t", registered, Vec::new())
    }

    #[tokio::test]
    async fn publishers_at_the_same_time_leave_the_largest_checkpoint_and_none_sees_it_fall() {
        let (tasks, registered) = registry().await;
        let mut publishers = tokio::task::JoinSet::new();
        for publisher in 0..4u64 {
            let tasks = tasks.clone();
            publishers.spawn(async move {
                let mut before = Ts::ZERO;
                for step in 0..25u64 {
                    // Not rising for each, and equal among some.
                    let ts = Ts::new(100 + (step * 7 + publisher * 13) % 90);
                    let raised = permit(registered).raise_global(&tasks, ts).await.unwrap();
                    assert!(raised >= ts && raised >= before, "{raised} after {before}");
                    before = raised;
                    tokio::task::yield_now().await;
                }
            });
        }
        while let Some(done) = publishers.join_next().await {
            done.unwrap();
        }
        let largest = (0..100u64).map(|n| 100 + (n % 25 * 7 + n / 25 * 13) % 90);
        let stored = tasks.global_checkpoint("t").await.unwrap();
        assert_eq!(stored.map(Ts::get), largest.max());
    }

    #[tokio::test]
    async fn a_smaller_checkpoint_writes_nothing_and_returns_what_pd_holds() {
        let (tasks, registered) = registry().await;
        let raise = async |ts| permit(registered).raise_global(&tasks, Ts::new(ts)).await;
        assert_eq!(raise(900).await.unwrap(), Ts::new(900));
        let before = tasks.read_global("t").await.unwrap();
        assert_eq!(raise(899).await.unwrap(), Ts::new(900));
        assert_eq!(raise(900).await.unwrap(), Ts::new(900));
        assert_eq!(tasks.read_global("t").await.unwrap(), before);
    }

    #[tokio::test]
    async fn nothing_is_published_for_a_task_that_was_stopped_or_registered_anew() {
        let (tasks, old) = registry().await;
        permit(old)
            .raise_global(&tasks, Ts::new(500))
            .await
            .unwrap();
        tasks.stop("t").await.unwrap();
        for registered_anew in [false, true] {
            if registered_anew {
                assert_ne!(register(&tasks).await, old);
            }
            let raised = permit(old).raise_global(&tasks, Ts::new(600)).await;
            let set = permit(old).set_storage(&tasks, 1, Ts::new(600)).await;
            for error in [raised.unwrap_err(), set.unwrap_err()] {
                assert!(matches!(error, TaskError::NotFound { .. }), "{error}");
            }
            assert_eq!(tasks.global_checkpoint("t").await.unwrap(), None);
            assert!(tasks.storage_checkpoints("t").await.unwrap().is_empty());
        }
    }

    #[tokio::test]
    async fn the_permit_of_an_operator_ends_with_the_pause_of_the_task() {
        let (tasks, registered) = registry().await;
        let permit = CheckpointPermit::of_paused_task("t", registered);
        let refused = permit.raise_global(&tasks, Ts::new(5)).await.unwrap_err();
        assert!(matches!(refused, TaskError::Contended { .. }), "{refused}");
        tasks.pause("t", Vec::new()).await.unwrap();
        assert_eq!(
            permit.raise_global(&tasks, Ts::new(5)).await.unwrap(),
            Ts::new(5)
        );
        tasks.resume("t").await.unwrap();
        assert!(permit.raise_global(&tasks, Ts::new(6)).await.is_err());
    }

    #[tokio::test]
    async fn a_damaged_checkpoint_is_not_overwritten() {
        let (tasks, registered) = registry().await;
        let key = keys::global_checkpoint("t");
        tasks.etcd().put(key.clone(), "1234567").await.unwrap();
        assert!(
            permit(registered)
                .raise_global(&tasks, Ts::new(9))
                .await
                .is_err()
        );
        let stored = tasks.etcd().get(key.as_bytes()).await.unwrap().unwrap();
        assert_eq!(stored.value, "1234567");
    }
}
