//! The short ways to JSON, with the feature `serde`.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, ErrorKind, Result};
use crate::queue::{Delivery, JobStatus};
use crate::serialization::{
    AddedHeaders, JsonDeserializer, JsonSerializer, Serializer, StringDeserializer, StringSerializer,
};

impl crate::queue::Queue {
    /// Returns a view of this queue whose jobs are values of type `T`, stored as JSON. Requires the feature `serde`.
    pub fn json<T>(self) -> super::Queue<T>
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        super::Queue::new(self, JsonSerializer, JsonDeserializer)
    }
}

impl crate::producer::Producer {
    /// Returns a view of this producer for values of type `T`, stored as JSON, with keys of text. Requires the feature `serde`.
    ///
    /// The views of one producer share its batches and its transaction.
    pub fn json<T: Serialize + ?Sized>(&self) -> super::Producer<str, T> {
        super::Producer::new(self.clone(), StringSerializer, JsonSerializer)
    }
}

impl crate::consumer::Consumer {
    /// Makes this a consumer of values of type `T`, stored as JSON, with keys of text. Requires the feature `serde`.
    pub fn json<T: DeserializeOwned + Send + Sync + 'static>(self) -> super::Consumer<str, T> {
        super::Consumer::new(self, StringDeserializer, JsonDeserializer)
    }
}

impl Delivery {
    /// [Sets the result](Delivery::set_result) to `result` as JSON, which [`JobStatus::json_result`] reads. Requires the feature
    /// `serde`.
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization), and the errors of [`set_result`](Delivery::set_result).
    pub fn set_json_result<T: Serialize + ?Sized>(&self, result: &T) -> Result<()> {
        let mut bytes = Vec::new();
        let serialized = JsonSerializer.serialize("", &mut AddedHeaders::new(), result, &mut bytes);
        serialized.map_err(|source| result_error().caused_by_boxed(source))?;
        self.set_result(bytes)
    }
}

impl JobStatus {
    /// Returns the [JSON result](Delivery::set_json_result) of a job that is done, or `None` if it has none. Requires the feature
    /// `serde`.
    ///
    /// # Errors
    ///
    /// [`Serialization`](ErrorKind::Serialization) if the result is not a `T`.
    pub fn json_result<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        let JobStatus::Done { result: Some(bytes) } = self else { return Ok(None) };
        serde_json::from_slice(bytes).map(Some).map_err(|source| result_error().caused_by_boxed(source.into()))
    }
}

fn result_error() -> Error {
    Error::new(ErrorKind::Serialization { reason: "the result of a job".to_owned() })
}
