//! The schemas of a directory that another process has open.

use super::engine::Engine;
use crate::collections::HashMap;
use crate::error::Error;
use crate::ipc::{Client, calls};
use crate::serialization::{Allow, DeserializerError, Schemas, SerializerError};
use crate::sync::{Arc, Mutex};

calls! {
    20 Idempotent FindSchema { id: Vec<u8> } -> Option<Arc<str>> = |engine: &Engine| {
        engine.find(&id).map_err(store_error)
    };
    /// Adds a schema if the client has checked it against all `checked` stored ones. Otherwise it returns the stored schemas.
    21 Idempotent AddSchema { id: Vec<u8>, schema: String, checked: Option<usize> } -> Option<Vec<Arc<str>>> = |engine: &Engine| {
        let unchecked = Mutex::new(None);
        let added = engine.add(&id, &schema, &|stored| {
            if checked == Some(stored.len()) {
                return Ok(());
            }
            *unchecked.lock() = Some(stored.to_vec());
            Err("the client must check the schema".into())
        });
        unchecked.into_inner().map_or_else(|| added.map(|()| None).map_err(store_error), |stored| Ok(Some(stored)))
    };
}

fn store_error(error: Box<dyn std::error::Error + Send + Sync>) -> Error {
    error.downcast().map_or_else(|other| Error::illegal_argument(other.to_string()), |error| *error)
}

#[derive(Debug)]
pub(crate) struct ClientSchemas {
    client: Arc<Client>,
    /// A stored schema never changes.
    found: Mutex<HashMap<Vec<u8>, Arc<str>>>,
}

impl ClientSchemas {
    pub(crate) fn new(client: &Arc<Client>) -> Self {
        ClientSchemas { client: Arc::clone(client), found: Mutex::default() }
    }
}

impl Schemas for ClientSchemas {
    fn find(&self, id: &[u8]) -> Result<Option<Arc<str>>, DeserializerError> {
        if let Some(schema) = self.found.lock().get(id) {
            return Ok(Some(Arc::clone(schema)));
        }
        let schema = self.client.call(&FindSchema { id: id.to_vec() })?;
        self.found.lock().extend(schema.clone().map(|schema| (id.to_vec(), schema)));
        Ok(schema)
    }

    fn add(&self, id: &[u8], schema: &str, allow: &Allow<'_>) -> Result<(), SerializerError> {
        let mut checked = None;
        while let Some(stored) = self.client.call(&AddSchema { id: id.to_vec(), schema: schema.to_owned(), checked })? {
            allow(&stored)?;
            checked = Some(stored.len());
        }
        Ok(())
    }
}
