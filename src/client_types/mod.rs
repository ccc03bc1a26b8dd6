//! Types that applications exchange with producers and consumers (records, offsets and metadata), and the traits for
//! partitioners, interceptors and assignors.
//!
//! This module is a layer below `config`, because settings hold trait objects such as a [`Partitioner`], which refer to
//! records. It does no I/O.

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
pub(crate) use group_metadata::ClusterGroupMetadata;
pub use group_metadata::ConsumerGroupMetadata;
pub use interceptor::ProducerInterceptor;
pub(crate) use interceptor::call_interceptor;
pub(crate) use key_hash::partition_for_key;
pub use metadata::RecordMetadata;
pub use offset_and_metadata::OffsetAndMetadata;
pub use owned_record::OwnedRecord;
pub use partitioner::Partitioner;
pub use record::{IntoHeaderValue, ProducerRecord};
pub use round_robin::RoundRobinPartitioner;
pub(crate) use topic_pattern::TopicPattern;
