//! A consumer's identity within its group.

use std::any::Any;
use std::hash::{Hash, Hasher};
use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::sync::Arc;

/// A consumer's identity within its group, returned by [`Consumer::group_metadata`](crate::Consumer::group_metadata).
///
/// An application that stores offsets with its results can store the generation too, as a fencing token. A consumer
/// with an older generation has been removed from the group, and must not overwrite newer results.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ConsumerGroupMetadata {
    /// `group.id`.
    pub group_id: String,
    /// The consumer's generation or member epoch, or `None` if it is not currently a member.
    pub generation_id: Option<i32>,
    /// The consumer's member id, or `None` if it is not currently a member.
    pub member_id: Option<String>,
    /// `group.instance.id`.
    pub group_instance_id: Option<String>,
    pub(crate) cluster_metadata: ClusterGroupMetadata,
}

/// librdkafka's own copy of the group metadata, which its transactional API requires. It is immutable, and is ignored
/// when comparing and hashing.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterGroupMetadata(pub(crate) Option<Arc<dyn Any + Send + Sync>>);

impl PartialEq for ClusterGroupMetadata {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ClusterGroupMetadata {}

impl Hash for ClusterGroupMetadata {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl UnwindSafe for ClusterGroupMetadata {}

impl RefUnwindSafe for ClusterGroupMetadata {}
