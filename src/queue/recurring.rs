//! The calls for the recurring jobs of a queue.

use super::calls::{DeclareRecurring, ListRecurring, RemoveRecurring, SetRecurringPaused, TriggerRecurring};
use super::queue::Queue;
use crate::client_types::{OwnedRecord, ProducerRecord};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::jobs::{JobId, Recurrence, RecurringJob};

/// Recurring jobs, with the feature `cron`. Each call that changes one blocks until the change is durable.
impl Queue {
    /// Declares a job that is pushed whenever the cron `expression` matches in the IANA time zone `time_zone`.
    ///
    /// This is short for [`recurring`](Queue::recurring) with [`Recurrence::cron`].
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let mails = broker.queue("mails")?;
    /// mails.cron("digest", "0 7 * * MON-FRI", "Europe/Berlin", "send the digest")?;
    /// assert!(mails.recurring_jobs()?[0].next_run.is_some());
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The same as [`recurring`](Queue::recurring).
    pub fn cron(&self, name: &str, expression: &str, time_zone: &str, payload: impl AsRef<[u8]>) -> Result<()> {
        self.recurring(name, Recurrence::cron(expression).time_zone(time_zone), payload)
    }

    /// Declares a job that is pushed once at each occurrence of `recurrence`, for as long as a broker has the directory open.
    ///
    /// The declaration is stored under `name`, which has 1 to 249 bytes. You can repeat it at each start: an existing entry
    /// keeps its progress and its pause, and changed values apply from then on. A run that is already due gets the new
    /// payload. Each job has its due time as its
    /// [timestamp](super::JobRecord::timestamp).
    ///
    /// # Errors
    ///
    /// Nothing has changed after these errors:
    ///
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) for an invalid name, expression, time zone, interval or policy, for
    ///   times that never occur, and if the entry has more than 64 KiB.
    /// - [`RecordTooLarge`](ErrorKind::RecordTooLarge) if the queue would not accept the job.
    /// - [`IllegalState`](ErrorKind::IllegalState) if the queue has 10,000 recurring jobs.
    ///
    /// Also the errors of [`pause`](Queue::pause).
    pub fn recurring(&self, name: &str, recurrence: Recurrence, payload: impl AsRef<[u8]>) -> Result<()> {
        self.declare_recurring(name, recurrence, OwnedRecord::from(&ProducerRecord::new("", &payload)))
    }

    pub(crate) fn declare_recurring(&self, name: &str, recurrence: Recurrence, record: OwnedRecord) -> Result<()> {
        self.call(
            "recurring jobs",
            DeclareRecurring { queue: self.shared_name(), name: name.to_owned(), recurrence, record },
        )
    }

    /// Returns the recurring jobs with their next runs, sorted by name.
    ///
    /// # Errors
    ///
    /// The same as [`is_paused`](Queue::is_paused).
    pub fn recurring_jobs(&self) -> Result<Vec<RecurringJob>> {
        self.call("recurring jobs", ListRecurring { queue: self.shared_name() })
    }

    /// Pushes a recurring job now, even if it is paused or its previous job is unfinished. Its next run does not change.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if there is no such entry, and the errors of a
    /// [push](super::JobBuilder::push).
    pub fn trigger_recurring(&self, name: &str) -> Result<JobId> {
        self.call("recurring jobs", TriggerRecurring { queue: self.shared_name(), name: name.to_owned() })
    }

    /// Stops pushing a recurring job until [`resume_recurring`](Queue::resume_recurring).
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if there is no such entry, and the errors of [`pause`](Queue::pause).
    pub fn pause_recurring(&self, name: &str) -> Result<()> {
        self.set_recurring_paused(name, true)
    }

    /// Resumes a recurring job with its next occurrence. Those during the pause do not count as missed.
    ///
    /// # Errors
    ///
    /// The same as [`pause_recurring`](Queue::pause_recurring).
    pub fn resume_recurring(&self, name: &str) -> Result<()> {
        self.set_recurring_paused(name, false)
    }

    fn set_recurring_paused(&self, name: &str, is_paused: bool) -> Result<()> {
        self.call("recurring jobs", SetRecurringPaused { queue: self.shared_name(), name: name.to_owned(), is_paused })
    }

    /// Removes a recurring job, and returns whether it existed. Jobs that it has already pushed stay in the queue.
    ///
    /// # Errors
    ///
    /// The errors of [`pause`](Queue::pause).
    pub fn remove_recurring(&self, name: &str) -> Result<bool> {
        self.call("recurring jobs", RemoveRecurring { queue: self.shared_name(), name: name.to_owned() })
    }
}
