//! A [`TaskRecovery`] with fixed answers, for tests that neither pause a task nor lose history.

use futures::future::BoxFuture;
use pitr_cluster::tasks::Task;
use pitr_format::Ts;

use crate::leadership::{LostHistory, PauseCause, TaskRecovery};

#[derive(Default)]
pub(crate) struct FixedRecovery {
    pub can_abort: bool,
    pub has_archive: bool,
}

impl TaskRecovery for FixedRecovery {
    fn pause_value(&self, _: &str) -> Vec<u8> {
        unreachable!()
    }

    fn pause_cause(&self, _: &[u8]) -> PauseCause {
        unreachable!()
    }

    fn check_safe_change<'a>(&'a self, _: &'a Task) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async {
            if self.can_abort {
                Err("a KMS key".to_owned())
            } else {
                Ok(())
            }
        })
    }

    fn is_archive_writable<'a>(&'a self, _: &'a Task) -> BoxFuture<'a, bool> {
        Box::pin(async { self.has_archive })
    }

    fn skip_lost_history<'a>(
        &'a self,
        _: &'a Task,
        _: LostHistory,
    ) -> BoxFuture<'a, Result<Option<Ts>, String>> {
        unreachable!()
    }
}
