//! The periodic description of a queue's topics. It runs on another thread, so that no job waits for an admin request.

use std::time::{Duration, Instant};

use super::letter_log::LetterTopic;
use super::topics::ClusterQueue;
use crate::clock::{Clock, SystemClock};
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::none_if_unknown;
use crate::wait::{Completion, OneShot};

const INTERVAL: Duration = Duration::from_secs(5);

/// How long a new assignment waits for a description. It then starts with the last one.
const ASSIGNMENT_WAIT: Duration = Duration::from_secs(1);

/// The state of a queue's topics on the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueTopicsInfo {
    /// The tags of the queue's topic, its retry topic and its state topic.
    pub(super) tags: [u64; 3],
    pub(super) job_partitions: i32,
    pub(super) retry_partitions: i32,
    /// `None` if the dead-letter topic is missing or unavailable. Only the next letter needs it.
    pub(super) letters: Option<LetterTopic>,
}

impl QueueTopicsInfo {
    /// Returns `None` if the retry topic or the state topic is missing.
    pub(super) fn read(queue: &ClusterQueue, dead_letter_topic: Option<&str>) -> Result<Option<Self>> {
        let ClusterQueue { topics, transport } = queue;
        let jobs = transport.describe(&topics.jobs)?;
        let own = |topic| none_if_unknown(transport.describe(topic));
        let (Some(retry), Some(state)) = (own(&topics.retry)?, own(&topics.state)?) else { return Ok(None) };
        Ok(Some(QueueTopicsInfo {
            tags: [jobs.tag, retry.tag, state.tag],
            job_partitions: jobs.partitions,
            retry_partitions: retry.partitions,
            letters: match LetterTopic::read(queue, dead_letter_topic) {
                Err(error) if error.is_retriable() => None,
                read => none_if_unknown(read)?,
            },
        }))
    }
}

type Description = Result<Option<QueueTopicsInfo>>;

pub(super) struct TopicCheck {
    queue: ClusterQueue,
    dead_letter_topic: Option<String>,
    next_start: Instant,
    running: Option<Arc<OneShot<Description>>>,
}

impl TopicCheck {
    pub(super) fn new(queue: &ClusterQueue, dead_letter_topic: Option<String>) -> Self {
        TopicCheck {
            queue: queue.clone(),
            dead_letter_topic,
            next_start: SystemClock.instant() + INTERVAL,
            running: None,
        }
    }

    /// Starts a description now, and waits briefly for it. [`poll`](Self::poll) returns it.
    pub(super) fn refresh(&mut self) -> Result<()> {
        self.start()?.wait_timeout(ASSIGNMENT_WAIT);
        Ok(())
    }

    /// Returns a description that has arrived, without waiting, and starts the next one when that is due. A transient error is only
    /// logged, because the jobs can continue with the last description.
    pub(super) fn poll(&mut self) -> Option<Description> {
        let Some(running) = &self.running else {
            let is_due = self.next_start <= SystemClock.instant();
            return if is_due { self.start().err().map(Err) } else { None };
        };
        let description = running.try_get()?;
        (self.running, self.next_start) = (None, SystemClock.instant() + INTERVAL);
        match description {
            Err(error) if error.is_retriable() => {
                tracing::debug!(queue = &*self.queue.topics.jobs, "could not describe the queue's topics: {error}");
                None
            }
            description => Some(description),
        }
    }

    fn start(&mut self) -> Result<&OneShot<Description>> {
        let (queue, letters, result) =
            (self.queue.clone(), self.dead_letter_topic.clone(), Arc::<OneShot<_>>::default());
        let slot = Arc::clone(&result);
        self.queue
            .transport
            .spawn(Box::new(move || slot.complete(QueueTopicsInfo::read(&queue, letters.as_deref()))))?;
        Ok(self.running.insert(result))
    }
}
