//! All calls of the local socket, and where the owner runs each of them.

use std::future::Future;
use std::rc::Rc;

use futures_util::future::{FutureExt, LocalBoxFuture};

use super::admin_calls::*;
use super::backup::{CanWriteDirectory, ExportBackup, RemoveBackupExport, SessionExports};
use super::dead_letters::{DiscardDeadLetters, ListDeadLetters, RedriveDeadLetters};
use crate::broker::{AddSchema, Broker, Engine, FindSchema, WatchPartitions};
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{
    Call, Cancel, Decoder, Goodbye, Heartbeat, Hello, PendingAppend, RequestHeader, Run, WantDirectory, Wire, encode,
};
use crate::primitive::Malformed;
use crate::producer::calls::*;
use crate::queue::calls::*;
use crate::queue::{LentJobs, WorkerProcesses};
use crate::sync::Arc;
use crate::sys::PeerRights;
use crate::topic::HandlerScope;

/// A call that may block for long, with its encoded result.
pub(super) type BlockingCall = Box<dyn FnOnce(&Broker) -> Result<Vec<u8>> + Send>;

/// The next step of a session for a request.
pub(super) enum Handling {
    NoResponse,
    /// Ends the wait of the request with this id.
    Cancel(u64),
    Respond(Result<Vec<u8>>),
    Append(Result<PendingAppend>),
    /// Polls a future on the session's thread.
    Task(Requester, LocalBoxFuture<'static, Result<Vec<u8>>>),
    /// Like `Task`, for the end of a job, which the session completes even if it ends.
    End(LocalBoxFuture<'static, Result<Vec<u8>>>),
    Blocking(BlockingCall),
}

/// The sender of a request. Each has its own limits for waiting requests, because a refusal ends a worker for good.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requester {
    Worker,
    Other,
}

/// The parts of a session that a request can use.
pub(super) struct RequestContext<'a> {
    pub(super) broker: &'a Broker,
    pub(super) jobs: &'a Rc<LentJobs>,
    pub(super) workers: &'a WorkerProcesses,
    pub(super) rights: PeerRights,
    pub(super) is_repeated: bool,
    pub(super) exports: &'a Arc<SessionExports>,
}

impl RequestContext<'_> {
    /// Runs an append. While the client has jobs, any of its writes may come from their handlers.
    fn append(&self, serve: impl FnOnce() -> Result<PendingAppend>) -> Handling {
        Handling::Append(if self.jobs.is_empty() { serve() } else { HandlerScope::default().enter(serve) })
    }

    /// Runs a step of a backup if the peer may ask for one. A backup writes outside the data directory, with the rights of this
    /// process.
    fn for_backup<T: Wire>(
        &self,
        step: impl FnOnce(&Broker, &SessionExports) -> Result<T> + Send + 'static,
    ) -> Handling {
        if self.rights != PeerRights::SameUser {
            let reason = "only root and the user of the running application can ask it for a backup";
            return respond::<()>(Err(Error::new(ErrorKind::PolicyViolation { reason })));
        }
        let exports = Arc::clone(self.exports);
        Handling::Blocking(Box::new(move |broker| step(broker, &exports).map(|response| encode(&response))))
    }
}

macro_rules! requests {
    (|$call:ident, $session:ident, $engine:ident| $($(#[$condition:meta])* $name:ident => $handling:expr,)*) => {
        #[derive(Debug)]
        pub(super) enum Request {
            $($(#[$condition])* $name($name),)*
        }

        impl Request {
            fn decode_fields(key: u16, input: &mut Decoder<'_>) -> Option<std::result::Result<Self, Malformed>> {
                #[deny(unreachable_patterns, reason = "two calls must not have the same key")]
                match key {
                    $($(#[$condition])* $name::KEY => Some(input.read().map(Request::$name)),)*
                    _ => None,
                }
            }

            pub(super) fn handle(self, $session: &RequestContext<'_>) -> Handling {
                let $engine = $session.broker.engine();
                match self {
                    $($(#[$condition])* #[allow(unused_variables, reason = "some calls have no fields")] Request::$name($call) => $handling,)*
                }
            }

            /// Returns the request's frame, and decodes `response` as its result.
            #[cfg(any(test, feature = "_fuzzing"))]
            fn encode_and_decode_response(&self, id: u64, response: &[u8]) -> Vec<u8> {
                match self {
                    $($(#[$condition])* Request::$name(call) => {
                        let _ = Decoder::for_response(response).read::<<$name as Call>::Response>();
                        crate::ipc::encode_request(id, call)
                    })*
                }
            }
        }
    };
}

requests! { |call, session, engine|
    Hello => respond::<()>(Err(Error::illegal_argument("the session has already been opened"))),
    Heartbeat => Handling::NoResponse,
    Cancel => Handling::Cancel(call.id),
    Goodbye => {
        session.jobs.close();
        respond(Ok(()))
    },
    WantDirectory => {
        session.broker.mark_as_wanted();
        respond(Ok(()))
    },

    DescribeTopic => respond(call.run(engine)),
    WatchTopics => task(call.serve(Arc::clone(engine))),
    Produce => session.append(|| call.serve(engine, session.is_repeated)),
    ScheduleRecord => session.append(|| call.serve(engine, session.is_repeated)),
    InitTransactions => blocking(call),
    EndTransaction => blocking(call),
    AbandonTransaction => respond(call.run(engine)),
    IsQueueDeleted => respond(call.run(engine)),
    FindSchema => blocking(call),
    AddSchema => blocking(call),
    WatchPartitions => task(call.serve(Arc::clone(engine))),

    OpenQueue => blocking(call),
    ChangeQueueTopics => blocking(call),
    PushJob => session.append(|| call.serve(engine, session.is_repeated)),
    GetJobStatus => respond(call.run(engine)),
    AwaitJob => task(call.serve(engine)),
    CancelJob => blocking(call),
    GetIdOfSent => respond(call.run(engine)),
    GetIdOfScheduled => respond(call.run(engine)),
    ListJobs => blocking(call),
    SetPaused => blocking(call),
    WhyWaiting => blocking(call),
    GetQueueSettings => blocking(call),
    RunJobNow => blocking(call),
    RunJobsNow => blocking(call),
    PurgeQueue => blocking(call),
    GetPaused => respond(call.run(engine)),
    CountJobs => respond(call.run(engine)),
    DescribeShareGroup => blocking(call),
    CompleteReplacements => blocking(call),
    SummarizeQueues => blocking(call),
    SummarizeQueue => blocking(call),
    BrowsePage => blocking(call),
    BrowseJob => blocking(call),
    BrowseDeadLetter => blocking(call),
    #[cfg(feature = "cron")]
    DeclareRecurring => blocking(call),
    #[cfg(feature = "cron")]
    ListRecurring => blocking(call),
    #[cfg(feature = "cron")]
    TriggerRecurring => blocking(call),
    #[cfg(feature = "cron")]
    SetRecurringPaused => blocking(call),
    #[cfg(feature = "cron")]
    RemoveRecurring => blocking(call),

    TakeJob => task_for(Requester::Worker, Rc::clone(session.jobs).take(call)),
    EndJob => Handling::End(Rc::clone(session.jobs).end(call).map(|result| result.map(|()| Vec::new())).boxed_local()),
    RenewJob => respond(session.jobs.renew(&call)),
    SetJobProgress => respond(session.jobs.set_progress(call)),
    WatchJobs => task_for(Requester::Worker, Rc::clone(session.jobs).watch(call)),
    ReclaimJobs => respond(session.jobs.reclaim(&call, session.workers)),
    ClosePool => Handling::End(Rc::clone(session.jobs).close_pool(call).map(|result| result.map(|count| encode(&count))).boxed_local()),

    ListTopics => administer(call),
    CreateTopic => administer(call),
    AlterTopic => administer(call),
    CreatePartitions => administer(call),
    DeleteTopic => administer(call),
    DeleteQueue => administer(call),
    DeleteRecords => administer(call),
    DeleteRecordsOnce => administer(call),
    ListGroups => administer(call),
    DescribeGroup => administer(call),
    PlanGroupOffsets => administer(call),
    ResetGroupOffsets => administer(call),
    AlterGroupOffsets => administer(call),
    DeleteGroupOffsets => administer(call),
    RemoveGroupMembers => administer(call),
    DeleteGroup => administer(call),
    DescribeShareRecords => administer(call),
    PlanShareGroupOffsets => administer(call),
    ResetShareGroupOffsets => administer(call),
    DeleteShareGroupOffsets => administer(call),
    CancelScheduled => administer(call),
    EnforceRetention => administer(call),
    Compact => Handling::Blocking(Box::new(|broker| broker.compact_while(&|| !broker.is_wanted()).map(|done| encode(&done)))),
    CompactFully => Handling::Blocking(Box::new(|broker| broker.compact_fully_while(&|| !broker.is_wanted()).map(|done| encode(&done)))),
    Checkpoint => session.for_backup(|broker, _| call.run(broker)),
    CanWriteDirectory => session.for_backup(|broker, _| call.run(broker)),
    ExportBackup => session.for_backup(|broker, exports| exports.add(broker)),
    RemoveBackupExport => session.for_backup(move |_, exports| {
        exports.remove(&call.name);
        Ok(())
    }),
    FlushReplica => wait_for_replica(session.broker, false, call.timeout),
    TakeOverReplica => wait_for_replica(session.broker, true, call.timeout),
    GetReplicaStats => administer(call),
    GetMetrics => administer(call),
    GetStats => administer(call),
    GetMissedRecords => administer(call),
    GetRefusedWrites => administer(call),
    GetRecoveryReport => administer(call),
    IsBorrowed => respond(call.run(session.broker)),
    ListDeadLetters => administer(call),
    RedriveDeadLetters => administer(call),
    DiscardDeadLetters => administer(call),
}

fn respond<T: Wire>(result: Result<T>) -> Handling {
    Handling::Respond(result.map(|response| encode(&response)))
}

fn task<T: Wire>(future: impl Future<Output = Result<T>> + 'static) -> Handling {
    task_for(Requester::Other, future)
}

fn task_for<T: Wire>(requester: Requester, future: impl Future<Output = Result<T>> + 'static) -> Handling {
    Handling::Task(requester, future.map(|result| result.map(|response| encode(&response))).boxed_local())
}

/// The store can hang, so this wait occupies no thread.
fn wait_for_replica(broker: &Broker, takes_over: bool, timeout: std::time::Duration) -> Handling {
    let replica = broker.replica();
    task(async move { replica?.request_async(takes_over, timeout).await })
}

fn blocking<C: Run<Engine> + Send + 'static>(call: C) -> Handling {
    Handling::Blocking(Box::new(|broker| call.run(broker.engine()).map(|response| encode(&response))))
}

fn administer<C: Run<Broker> + Send + 'static>(call: C) -> Handling {
    Handling::Blocking(Box::new(|broker| call.run(broker).map(|response| encode(&response))))
}

pub(super) struct DecodedFrame {
    pub(super) header: RequestHeader,
    /// The request, or the error to respond with if its call is unknown or malformed.
    pub(super) request: Result<Request>,
    /// An estimate of the request's memory, in bytes.
    pub(super) size: usize,
}

/// An estimate of the memory that one list item takes in addition to its encoding.
const ITEM_BYTES: usize = 128;

impl Request {
    /// Decodes a frame.
    ///
    /// # Errors
    ///
    /// The frame has no header, so the session must end.
    pub(super) fn decode(frame: &[u8]) -> Result<DecodedFrame> {
        let malformed = |malformed: Malformed| Error::illegal_argument(format!("the request contains {malformed}"));
        let mut input = Decoder::for_request(frame);
        let header: RequestHeader = input.read().map_err(malformed)?;
        let request = Request::decode_fields(header.key, &mut input);
        let size = frame.len() + ITEM_BYTES * input.request_items_read();
        let request = match request {
            Some(request) => request.and_then(|request| input.expect_end().map(|()| request)).map_err(malformed),
            None => Err(Error::new(ErrorKind::UnsupportedVersion {
                feature: "this call, in the process that has the directory open: it has an older release, or lacks a cargo feature",
            })),
        };
        Ok(DecodedFrame { header, request, size })
    }
}

/// Decodes `bytes` as a request and as a response. A valid request must encode to a frame that decodes to the same again.
#[cfg(any(test, feature = "_fuzzing"))]
pub(crate) fn check_frame_round_trip(bytes: &[u8]) {
    let _ = crate::ipc::decode_response(bytes);
    let Ok(DecodedFrame { header, request: Ok(request), .. }) = Request::decode(bytes) else { return };
    let frame = request.encode_and_decode_response(header.id, bytes);
    let decoded = frame.get(size_of::<u32>()..).and_then(|frame| Request::decode(frame).ok()?.request.ok());
    assert_eq!(decoded.map(|request| request.encode_and_decode_response(header.id, &[])), Some(frame));
}
