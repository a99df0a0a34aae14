//! What the unit tests of several modules begin with.

#[path = "../../catalog/src/fixture.rs"]
mod archives;

use pitr_tikv::cluster::task_state::{StateOnStore, TaskOnStore};

pub use archives::log;

/// A task on a store without a sidecar.
pub fn on_store(store_id: u64, state: StateOnStore) -> TaskOnStore {
    TaskOnStore {
        store_id,
        store_address: format!("tikv-{store_id}:20160"),
        sidecar: None,
        state,
        held_by: None,
        read_from: None,
        tikv_problem: None,
    }
}
