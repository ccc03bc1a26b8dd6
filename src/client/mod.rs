//! What an application hands to producers and consumers and gets back: records, offsets, what is known of them afterwards,
//! and the traits by which it takes part in sending, in polling and in sharing out partitions.
//!
//! It is below the settings, because these hold a [`Partitioner`] and the like, which speak of records. Nothing here sends
//! anything.

mod assignor;
mod consumer_interceptor;
mod group_metadata;
mod interceptor;
mod key_hash;
mod metadata;
mod offset_and_metadata;
mod owned_record;
mod partitioner;
mod record;
mod round_robin;
mod topic_pattern;

pub use assignor::{MemberSubscription, PartitionAssignor, RebalanceProtocol};
pub use consumer_interceptor::ConsumerInterceptor;
pub(crate) use group_metadata::ClusterMember;
pub use group_metadata::ConsumerGroupMetadata;
pub use interceptor::ProducerInterceptor;
pub(crate) use interceptor::call_interceptor;
pub(crate) use key_hash::partition_for_key;
pub use metadata::RecordMetadata;
pub use offset_and_metadata::OffsetAndMetadata;
pub use owned_record::OwnedRecord;
pub use partitioner::Partitioner;
pub use record::ProducerRecord;
pub use round_robin::RoundRobinPartitioner;
pub(crate) use topic_pattern::TopicPattern;
