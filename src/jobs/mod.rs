//! The state of jobs beyond their delivery: ids, outcomes, cancellation, unique keys, pausing and recurrence.
//!
//! [`state`] has the states, transitions and rules. [`Jobs`] has one [`Tracker`] for each queue, which drives that machine. Most of
//! what it knows is derived from the jobs themselves:
//!
//! | fact | source |
//! |---|---|
//! | the [id](JobId) of a job | its position in its topic, or the header `__job.id` once it has moved |
//! | whether it is waiting, running or retrying | the share group's delivery state |
//! | which job holds a unique key | the header `__job.key` of the unfinished jobs |
//! | that it is done | it is finished, and has no other outcome |
//!
//! The rest is in the compacted topic `__thalweg_jobs`, see [`store`]. That topic is created when it is first needed.
//!
//! # Invariants
//!
//! - The occurrence of a recurring job is durable before the entry's progress passes it.
//! - While the store is not loaded, no job is delivered, sent from the schedule or archived as dead.
//!
//! # After a crash
//!
//! The broker rebuilds the index of each queue that has one, before any job is delivered, sent from the schedule, or
//! deleted. That also completes interrupted replacements, and finds occurrences that an entry's progress does not cover.

mod completion;
mod giving_up;
mod headers;
mod id;
mod listing;
mod lost;
#[cfg(feature = "kafka")]
mod options;
mod push_ack;
#[cfg(feature = "cron")]
mod recurring;
mod registry;
mod scheduled;
mod state;
mod status;
mod store;
mod stored_view;
mod tracker;
mod view;

pub use completion::JobCompletion;
pub(crate) use headers::{ID_HEADER, Job, KeyMode, application_headers};
pub use id::JobId;
pub(crate) use id::QueueTag;
pub(crate) use listing::{ListedJob, list_scheduled, list_unfinished};
pub(crate) use lost::{keep_losses_for_jobs, record_dropped_jobs};
#[cfg(feature = "kafka")]
pub(crate) use options::{JobOptions, count_job_options};
pub use push_ack::{PushAck, Pushed};
#[cfg(feature = "cron")]
pub(crate) use recurring::Payload;
#[cfg(feature = "cron")]
pub use recurring::{MissedRuns, Recurrence, RecurringJob};
pub(crate) use registry::Jobs;
pub use status::JobStatus;
#[cfg(feature = "_fuzzing")]
pub(crate) use store::record::check_round_trip;
pub(crate) use stored_view::{StoredQueueView, read_stored_queues, subtract_cancelled_jobs};
pub(crate) use tracker::{NewJob, RedriveDecision, Tracker};
pub(crate) use view::{QueueView, scan_records};
