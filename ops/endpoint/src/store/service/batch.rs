//! `BatchCommands`: each sub-request runs on its own and is answered when it is done, in any
//! order; the id pairs them. A command that this store does not know is answered with `Empty`.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use pitr_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use pitr_proto::tikvpb::batch_commands_response::Response as Answer;
use pitr_proto::tikvpb::batch_commands_response::response::Cmd as Done;
use pitr_proto::tikvpb::tikv_server::Tikv;
use pitr_proto::tikvpb::{
    BatchCommandsEmptyRequest, BatchCommandsEmptyResponse, BatchCommandsRequest,
    BatchCommandsResponse,
};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

/// Commands of one stream at work. Those that wait for a lock count too, so this has to leave
/// room for the ones that release it.
const AT_WORK: usize = 1024;
/// Answers that wait to be sent.
const UNSENT: usize = 256;
/// Longest delay that the `Empty` command may ask for.
const LONGEST_DELAY: Duration = Duration::from_secs(10);

type Answers = mpsc::Sender<Result<BatchCommandsResponse, Status>>;

/// Serves one stream until the client ends it.
pub(super) fn serve(
    service: impl Tikv + Clone,
    requests: Streaming<BatchCommandsRequest>,
) -> impl Stream<Item = Result<BatchCommandsResponse, Status>> {
    let (answers, sent) = mpsc::channel(UNSENT);
    tokio::spawn(dispatch(service, requests, answers));
    ReceiverStream::new(sent)
}

async fn dispatch(
    service: impl Tikv + Clone,
    mut requests: Streaming<BatchCommandsRequest>,
    answers: Answers,
) {
    let room = Arc::new(Semaphore::new(AT_WORK));
    while let Some(Ok(batch)) = requests.next().await {
        for (id, request) in batch.request_ids.into_iter().zip(batch.requests) {
            let Ok(permit) = room.clone().acquire_owned().await else {
                return;
            };
            let (service, answers) = (service.clone(), answers.clone());
            tokio::spawn(async move {
                let answer = run(&service, request.cmd).await.map(|cmd| single(id, cmd));
                drop(permit);
                // A failed send means that the client is gone; so is its interest.
                let _ = answers.send(answer).await;
            });
        }
    }
}

fn single(id: u64, cmd: Done) -> BatchCommandsResponse {
    BatchCommandsResponse {
        responses: vec![Answer { cmd: Some(cmd) }],
        request_ids: vec![id],
        ..Default::default()
    }
}

async fn run(service: &impl Tikv, asked: Option<Asked>) -> Result<Done, Status> {
    macro_rules! dispatch {
        ($($command:ident => $method:ident,)*) => {
            match asked {
                None => Done::Empty(BatchCommandsEmptyResponse::default()),
                Some(Asked::Empty(request)) => Done::Empty(empty(request).await),
                $(Some(Asked::$command(request)) => {
                    Done::$command(service.$method(Request::new(request)).await?.into_inner())
                })*
            }
        };
    }
    Ok(dispatch! {
        Get => kv_get,
        Scan => kv_scan,
        Prewrite => kv_prewrite,
        PessimisticRollback => kv_pessimistic_rollback,
        TxnHeartBeat => kv_txn_heart_beat,
        CheckTxnStatus => kv_check_txn_status,
        CheckSecondaryLocks => kv_check_secondary_locks,
        Commit => kv_commit,
        Cleanup => kv_cleanup,
        BatchGet => kv_batch_get,
        BatchRollback => kv_batch_rollback,
        ScanLock => kv_scan_lock,
        ResolveLock => kv_resolve_lock,
        DeleteRange => kv_delete_range,
        PessimisticLock => kv_pessimistic_lock,
    })
}

async fn empty(request: BatchCommandsEmptyRequest) -> BatchCommandsEmptyResponse {
    if request.delay_time > 0 {
        tokio::time::sleep(Duration::from_millis(request.delay_time).min(LONGEST_DELAY)).await;
    }
    BatchCommandsEmptyResponse {
        test_id: request.test_id,
    }
}
