//! Job queues with retries and dead-letter topics.
//!
//! Each record goes to one worker, and is acknowledged individually. A failed record is retried, and moves to a
//! dead-letter topic if it keeps failing. [`manual::queue`](crate::manual::queue) starts with an example.
//!
//! - [`Queue`] is the simplest interface. [`Broker::queue`](crate::Broker::queue) opens one.
//! - [`Deliveries`] serves a pool of workers from any topics.
//! - [`ShareConsumer`] is Kafka's share consumer.

mod combiner;
mod dead_letters;
mod deliveries;
mod delivery;
mod end;
mod exchange;
mod idle;
mod peek;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod queue;
mod redrive;
mod share_consumer;
mod yielding;

pub use crate::config::{AcknowledgementMode, AcquireMode, ShareConsumerConfig, ShareOrder, ShareTopicOrder};
pub use crate::share::{
    ShareAck, ShareGroupDescription, ShareMemberDescription, SharePartitionDescription, ShareRecordDescription,
    ShareRecordState,
};
pub use dead_letters::{DeadLetter, Redriven};
pub use deliveries::Deliveries;
pub use delivery::{Delivery, JobRecord};
pub use end::{End, IntoEnd};
pub use queue::{Queue, QueueConfig};
pub use share_consumer::{AcknowledgeType, ShareConsumer};
