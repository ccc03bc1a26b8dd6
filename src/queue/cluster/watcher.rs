//! The callers that wait for the status or the end of a job. One thread asks the cluster for all of them, and runs only while there are any.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::backlog::Backlog;
use super::job::unsupported;
use super::outage::OutageLog;
use super::settings::ClusterQueueSettings;
use super::status::StatusIndex;
use super::topics::ClusterQueue;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, Result};
use crate::jobs::{JobId, JobStatus};
use crate::sync::{Arc, Mutex};
use crate::wait::{OneShot, Reply, Waiter};

/// The time between two lookups. It grows while nothing happens.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    Status,
    /// The caller also waits through an outage.
    End,
}

pub(super) struct JobWatcher {
    backlog: Backlog,
    settings: ClusterQueueSettings,
    index: Mutex<StatusIndex>,
    requests: Mutex<Requests>,
    waiter: Waiter,
}

#[derive(Default)]
struct Requests {
    open: BTreeMap<u64, Request>,
    last_number: u64,
    has_thread: bool,
}

struct Request {
    id: JobId,
    awaited: Awaited,
    result: Arc<OneShot<Result<JobStatus>>>,
}

impl Request {
    fn is_answered_by(&self, answer: &Result<JobStatus>) -> bool {
        self.awaited == Awaited::Status
            || answer.as_ref().map_or_else(|error| !is_outage(error), JobStatus::is_finished)
    }
}

/// A deleted queue does not come back with its jobs, although Kafka calls that error retriable.
fn is_outage(error: &Error) -> bool {
    error.is_retriable() && !error.is_unknown_topic()
}

impl JobWatcher {
    pub(super) fn new(queue: &ClusterQueue, settings: &ClusterQueueSettings) -> Arc<Self> {
        Arc::new(JobWatcher {
            backlog: Backlog::new(queue.clone(), settings.given_isolation()),
            settings: settings.clone(),
            index: Mutex::default(),
            requests: Mutex::default(),
            waiter: Waiter::default(),
        })
    }

    /// Returns the settings that apply to the handle.
    pub(super) fn settings_in_effect(&self) -> Result<ClusterQueueSettings> {
        self.backlog.with_partitions(|reader, _| self.settings.in_effect(reader))
    }

    pub(super) fn ask(self: &Arc<Self>, id: JobId, awaited: Awaited) -> Reply<JobStatus> {
        let (mut requests, (reply, result)) = (self.requests.lock(), Reply::pending());
        if !requests.has_thread {
            let own = Arc::clone(self);
            if let Err(error) = self.backlog.queue().transport.spawn(Box::new(move || own.run())) {
                return Reply::ready(Err(error));
            }
        }
        let (number, own) = (requests.last_number + 1, Arc::downgrade(self));
        (requests.last_number, requests.has_thread) = (number, true);
        requests.open.insert(number, Request { id, awaited, result });
        drop(requests);
        self.waiter.wake();
        reply.cancel_on_drop(move || _ = own.upgrade().map(|own| own.requests.lock().open.remove(&number)))
    }

    fn run(&self) {
        let mut outage = OutageLog::new(&self.backlog.queue().topics.jobs, "the calls that wait for jobs");
        let mut interval = INTERVAL_MIN;
        while let Some((last_number, ids)) = self.next_round() {
            let began_at = SystemClock.instant();
            let answers = catch_unwind(AssertUnwindSafe(|| self.look_up(&ids)));
            let answers = answers
                .unwrap_or_else(|_| Err(Error::illegal_state("internal error: the lookup of a job has panicked")));
            match &answers {
                Ok(_) => outage.on_response(SystemClock.instant()),
                Err(error) if is_outage(error) => outage.on_error(error, began_at, SystemClock.instant()),
                Err(_) => {}
            }
            let answer = |id: JobId| {
                let answers = answers.as_ref().map_err(Error::clone)?;
                answers
                    .get(&id)
                    .cloned()
                    .unwrap_or_else(|| Err(Error::illegal_state("internal error: a job was not looked up")))
            };
            // A later request must see what has happened before it was made.
            let mut answered = Vec::new();
            self.requests.lock().open.retain(|number, request| {
                let answer = (*number <= last_number).then(|| answer(request.id));
                let answer = answer.filter(|answer| request.is_answered_by(answer));
                answer.map(|answer| answered.push((Arc::clone(&request.result), answer))).is_none()
            });
            let is_active = !answered.is_empty();
            answered.into_iter().for_each(|(result, answer)| result.complete(answer));
            let is_asked = self.waiter.wait_until(Some(SystemClock.instant() + interval));
            interval = if is_active || is_asked { INTERVAL_MIN } else { INTERVAL_MAX.min(interval * 5 / 4) };
        }
    }

    /// Returns the number of the last request and the ids of all, or `None` if the thread must end.
    fn next_round(&self) -> Option<(u64, Vec<JobId>)> {
        let mut requests = self.requests.lock();
        requests.has_thread = !requests.open.is_empty();
        requests.has_thread.then(|| (requests.last_number, requests.open.values().map(|request| request.id).collect()))
    }

    fn look_up(&self, ids: &[JobId]) -> Result<BTreeMap<JobId, Result<JobStatus>>> {
        let asked_at = SystemClock.now();
        self.backlog.with_partitions(|reader, partitions| {
            let is_off = reader.letter_log().is_some_and(|log| log.tag == 0);
            if is_off || self.settings.in_effect(reader)?.dead_letter_topic.is_none() {
                return Err(unsupported("the status of a job while dead letters are turned off"));
            }
            self.index.lock().look_up(reader, &partitions, ids, asked_at)
        })
    }
}

impl fmt::Debug for JobWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobWatcher").field("backlog", &self.backlog).finish_non_exhaustive()
    }
}
