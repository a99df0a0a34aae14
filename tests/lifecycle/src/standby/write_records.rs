//! The part of a standby's PD in which the real code records its unfinished writes.

use std::fmt;
use std::sync::Arc;

use pitr_playground::etcd::memory::MemoryEtcd;
use pitr_proto::mvccpb::KeyValue;
use pitr_standby::InFlight;

use crate::steps::Harm;

const PREFIX: &[u8] = b"/tikv-pitr/v1/standby/writes/";
const LEASE: &str = "/tikv-pitr/v1/standby/follower";

/// Clones share their etcd, so whoever writes to it takes a [`WriteRecords::fork`] first.
#[derive(Clone, Default)]
pub(crate) struct WriteRecords {
    etcd: Arc<MemoryEtcd>,
    harms: u64,
}

impl fmt::Debug for WriteRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "harmed {} times", self.harms)
    }
}

impl WriteRecords {
    async fn all(&self) -> Vec<KeyValue> {
        self.etcd.client().get_prefix(PREFIX).await.unwrap().0
    }

    pub async fn fork(&self) -> Self {
        // Otherwise each process of a simulated year would copy a long history.
        let etcd = if self.all().await.is_empty() {
            MemoryEtcd::default()
        } else {
            self.etcd.copy()
        };
        WriteRecords {
            etcd: Arc::new(etcd),
            harms: self.harms,
        }
    }

    /// Returns the records as a new holder of the lease has them.
    pub async fn take_lease(&self) -> Arc<InFlight> {
        let etcd = self.etcd.client();
        let revision = etcd.put(LEASE, "").await.unwrap();
        Arc::new(InFlight::new(etcd, revision))
    }

    /// Returns a fork in which one of the keys is harmed, if there are any.
    pub async fn harmed(&self, harm: Harm, index: u8) -> Self {
        let (mut fork, all) = (self.fork().await, self.all().await);
        let Some(record) = all.get(usize::from(index) % all.len().max(1)) else {
            return fork;
        };

        let etcd = fork.etcd.client();
        let mut value = record.value.to_vec();
        let middle = value.len() / 2;
        fork.harms += 1;
        match harm {
            // The older version of a record is none.
            Harm::Lost | Harm::Outdated => {
                etcd.delete(&record.key).await.unwrap();
                return fork;
            }
            Harm::Cut | Harm::Oversized => value.truncate(middle),
            Harm::Changed if value.is_empty() => value.push(1),
            Harm::Changed => value[middle] ^= 1,
        }
        etcd.put(record.key.clone(), value).await.unwrap();
        fork
    }
}
