//! Storage for the deserialized keys or values of one poll.

use crate::record::Headers;
use crate::serialization::{Deserializer, DeserializerError};
use crate::sync::Arc;

/// A deserializer together with the keys or values that it has produced, in record order. Null keys and values are not
/// stored.
///
/// This is a trait because the stored type depends on the deserializer. A zero-copy deserializer stores nothing.
pub(super) trait DeserializedKeysOrValues<T: ?Sized>: Send + Sync {
    /// Deserializes `bytes` and appends the result.
    fn push(&mut self, topic: &str, headers: Headers<'_>, bytes: &[u8]) -> Result<(), DeserializerError>;

    /// Removes the last element.
    fn pop(&mut self);

    fn len(&self) -> usize;

    /// Returns the element at `index`. `bytes` must be the bytes that it was deserialized from.
    fn get<'a>(&'a self, index: usize, bytes: &'a [u8]) -> Option<&'a T>;

    /// Moves all elements into a new column, and leaves this one empty.
    fn take(&mut self) -> Box<dyn DeserializedKeysOrValues<T>>;
}

/// Creates an empty column for `deserializer`.
pub(super) fn new_deserialized_vec<T, D>(deserializer: D) -> Box<dyn DeserializedKeysOrValues<T>>
where
    T: ?Sized + 'static,
    D: Deserializer<T> + 'static,
{
    Box::new(DeserializedVec { deserializer: Arc::new(deserializer), kept: Vec::new() })
}

struct DeserializedVec<T: ?Sized, D: Deserializer<T>> {
    deserializer: Arc<D>,
    kept: Vec<D::Kept>,
}

impl<T, D> DeserializedKeysOrValues<T> for DeserializedVec<T, D>
where
    T: ?Sized + 'static,
    D: Deserializer<T> + 'static,
{
    fn push(&mut self, topic: &str, headers: Headers<'_>, bytes: &[u8]) -> Result<(), DeserializerError> {
        self.kept.push(self.deserializer.deserialize(topic, headers, bytes)?);
        Ok(())
    }

    fn pop(&mut self) {
        self.kept.pop();
    }

    fn len(&self) -> usize {
        self.kept.len()
    }

    fn get<'a>(&'a self, index: usize, bytes: &'a [u8]) -> Option<&'a T> {
        self.kept.get(index).map(|kept| D::lend(kept, bytes))
    }

    fn take(&mut self) -> Box<dyn DeserializedKeysOrValues<T>> {
        Box::new(DeserializedVec { deserializer: Arc::clone(&self.deserializer), kept: std::mem::take(&mut self.kept) })
    }
}
