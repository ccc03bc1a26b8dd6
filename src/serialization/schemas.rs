//! The interface of the schema store.

use std::fmt::Debug;

use super::{DeserializerError, SerializerError};
use crate::sync::Arc;

/// The store of the schemas with which records were written. It is a topic in the same data directory as the records. A
/// record carries its schema's id in a header, so that readers can look up the writer schema.
///
/// [`typed::Producer::new`](crate::typed::Producer::new) and [`typed::Consumer::new`](crate::typed::Consumer::new) pass
/// the store to serializers and deserializers. Other code gets it from [`Broker::schemas`](crate::Broker::schemas) or
/// [`ReadOnlyBroker::schemas`](crate::ReadOnlyBroker::schemas).
pub trait Schemas: Debug + Send + Sync {
    /// Returns the schema with this id, or `None` if it is not stored.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read.
    fn find(&self, id: &[u8]) -> Result<Option<Arc<str>>, DeserializerError>;

    /// Stores a schema permanently. It is durable when the call returns.
    ///
    /// `allow` receives all stored schemas, oldest first, and can reject the new one. The store is locked meanwhile, so
    /// `allow` must not access it. If the schema is already stored, it is not added again and `allow` is not called.
    ///
    /// # Errors
    ///
    /// Fails if `allow` does, if the id belongs to a different schema, or on a disk error.
    fn add(&self, id: &[u8], schema: &str, allow: &Allow<'_>) -> Result<(), SerializerError>;
}

/// A check that decides whether a new schema may be added, given the schemas that are already stored.
pub type Allow<'a> = dyn Fn(&[Arc<str>]) -> Result<(), SerializerError> + 'a;
