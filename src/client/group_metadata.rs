//! What a consumer is in its group.

use std::any::Any;
use std::hash::{Hash, Hasher};
use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::sync::Arc;

/// What a consumer is in its group: [`Consumer::group_metadata`](crate::Consumer::group_metadata). An application that keeps
/// offsets with its results may keep the generation beside them: a consumer that shows an older one is one that the group has gone
/// on without, and is to undo nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ConsumerGroupMetadata {
    /// `group.id`.
    pub group_id: String,
    /// The generation of the group that the consumer is a member of, or its epoch; `None` if it is not in.
    pub generation_id: Option<i32>,
    /// The id that the consumer has in the group; `None` if it is not in.
    pub member_id: Option<String>,
    /// `group.instance.id`.
    pub group_instance_id: Option<String>,
    pub(crate) of_cluster: ClusterMember,
}

/// The same as the client of a cluster has it, which takes no other for a transaction. It never changes, and is not compared.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterMember(pub(crate) Option<Arc<dyn Any + Send + Sync>>);

impl PartialEq for ClusterMember {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ClusterMember {}

impl Hash for ClusterMember {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl UnwindSafe for ClusterMember {}

impl RefUnwindSafe for ClusterMember {}
