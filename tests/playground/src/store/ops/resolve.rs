//! Clears locks away after their transaction was decided.
//! Source: tikv/tikv `src/storage/txn/commands/{resolve_lock,resolve_lock_lite}.rs`.

use std::collections::BTreeMap;

use pitr_format::{EncodedKey, Ts};
use pitr_proto::kvrpcpb::{ResolveLockRequest, ResolveLockResponse};

use super::commit::check_order;
use super::rollback::IfUnknown;
use crate::store::answer::answer;
use crate::store::command::Command;
use crate::store::error::{KvError, TxnError};
use crate::store::kernel::Store;
use crate::store::lock::LockRecord;
use crate::store::region::range_of;

impl Store {
    /// `KvResolveLock`: commits or (commit ts 0) rolls back the locks of one transaction or of
    /// several, in the whole region or on given keys.
    pub(crate) fn resolve_lock(&self, req: ResolveLockRequest) -> ResolveLockResponse {
        let result = self.write_command(req.context.as_ref(), |command| {
            if !req.keys.is_empty() {
                return command.resolve_keys(&req);
            }
            // One transaction, or else a list of them.
            let decided: BTreeMap<Ts, Ts> = match req.start_version {
                0 => {
                    let infos = req.txn_infos.iter();
                    let decided = infos.map(|info| (Ts::new(info.txn), Ts::new(info.status)));
                    decided.collect()
                }
                start_ts => [(Ts::new(start_ts), Ts::new(req.commit_version))].into(),
            };
            let range = range_of(&command.view.region);
            let wanted = |lock: &LockRecord| decided.contains_key(&lock.start_ts);
            for (key, lock) in command.view.locks(&range, 0, wanted)? {
                let commit_ts = decided.get(&lock.start_ts).copied().unwrap_or_default();
                command.resolve(&key, &lock, commit_ts)?;
            }
            Ok(())
        });
        answer(result, |()| ResolveLockResponse::default())
    }
}

impl Command<'_> {
    fn resolve_keys(&mut self, req: &ResolveLockRequest) -> Result<(), KvError> {
        let (start_ts, commit_ts) = (Ts::new(req.start_version), Ts::new(req.commit_version));
        if start_ts.is_zero() {
            // A real store ends its process over it.
            return Err(TxnError::InvalidRequest("keys of no transaction are resolved").into());
        }
        for raw in &req.keys {
            let key = self.view.key(raw)?;
            if commit_ts.is_zero() {
                self.cleanup(&key, start_ts, Ts::ZERO, IfUnknown::Rollback)?;
            } else {
                check_order(start_ts, commit_ts)?;
                self.commit(&key, start_ts, commit_ts)?;
            }
        }
        Ok(())
    }

    fn resolve(
        &mut self,
        key: &EncodedKey,
        lock: &LockRecord,
        commit_ts: Ts,
    ) -> Result<(), KvError> {
        if commit_ts.is_zero() {
            return self.rollback_lock(key, lock, true);
        }
        check_order(lock.start_ts, commit_ts)?;
        self.commit(key, lock.start_ts, commit_ts)
    }
}
