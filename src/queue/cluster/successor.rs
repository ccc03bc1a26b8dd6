//! The record that must be stored before a job's own record is finished.

use super::job::dead_letter_without_job;
use super::retry_topic::RetryTopic;
use super::window::Job;
use crate::client_types::OwnedRecord;
use crate::share::attempts::DeliveryCount;
use crate::sync::Arc;
use crate::types::{ConsumedRecord, Timestamp};

#[derive(Debug)]
pub(super) enum Successor {
    /// The job runs again at `due_at`.
    Copy {
        job: Arc<Job>,
        count: Option<DeliveryCount>,
        due_at: Timestamp,
        failure: Option<String>,
    },
    DeadLetter {
        job: Arc<Job>,
        count: DeliveryCount,
        reason: String,
    },
    /// The dead letter of a record of which only the position is known.
    Corrupt {
        position: ConsumedRecord,
        reason: String,
    },
}

/// The forms that a successor can take. If the cluster refuses one for its size, the next is tried, so that no job stops the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Copy,
    DeadLetter,
    /// A dead letter with only the position of the job's record, from where a redrive reads it.
    Position,
}

impl Form {
    pub(super) const ALL: [Form; 3] = [Form::Copy, Form::DeadLetter, Form::Position];
}

impl Successor {
    /// Returns the record in this form, if the successor has it. `letters` is the dead-letter topic.
    pub(super) fn record(&self, form: Form, retry: &Arc<RetryTopic>, letters: Option<&str>) -> Option<OwnedRecord> {
        let topics = &retry.queue().topics;
        let (job, count, reason) = match (self, form) {
            (Successor::Copy { job, count, due_at, .. }, Form::Copy) => {
                return Some(retry.copy(&job.content, *count, *due_at));
            }
            (Successor::Corrupt { position, reason }, Form::Position) => {
                return Some(dead_letter_without_job(position, None, &topics.jobs, letters?, 0, reason));
            }
            (Successor::Corrupt { .. }, _) | (_, Form::Copy) => return None,
            (Successor::Copy { job, count, failure, .. }, _) => {
                let cause =
                    failure.as_ref().map(|failure| format!("; its last failure was: {failure}")).unwrap_or_default();
                let reason = format!(
                    "the job cannot run again, because it exceeds the max.message.bytes of topic {}{cause}",
                    topics.retry
                );
                (job, count.unwrap_or_default(), reason)
            }
            (Successor::DeadLetter { job, count, reason }, _) => (job, *count, reason.clone()),
        };
        Some(match form {
            Form::Position => {
                dead_letter_without_job(&job.stored, Some(job.content.id), &topics.jobs, letters?, count.total, &reason)
            }
            _ => job.content.dead_letter(&topics.jobs, letters?, count.total, &reason),
        })
    }

    /// Logs that the cluster has stored `form`, if that is not the intended one.
    pub(super) fn on_stored(&self, form: Form) {
        match (self, form) {
            (Successor::Copy { job, .. } | Successor::DeadLetter { job, .. }, Form::Position) => tracing::error!(
                queue = job.content.record.partition.topic(),
                job.id = %job.content.id,
                "a dead job exceeds the max.message.bytes of the dead-letter topic, so its letter has only its position: \
                 redrive it before the retention of topic {} deletes it",
                job.stored.partition.topic()
            ),
            (Successor::Copy { job, .. }, Form::DeadLetter) => tracing::error!(
                queue = job.content.record.partition.topic(),
                job.id = %job.content.id,
                "a job is dead, because it exceeds the max.message.bytes of the retry topic"
            ),
            _ => {}
        }
    }
}
