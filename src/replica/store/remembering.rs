//! A store that does not repeat the requests of an earlier process, so that a long sweep continues where that has ended.

use std::io;

use bytes::Bytes;

use super::{Store, Transfer};
use crate::collections::SortedMap;
use crate::ipc::{Decoder, Wire, encode};
use crate::sync::Arc;

/// The records that a [`SaveAnswer`] has received. Each has a request and its answer.
pub(in crate::replica) type Answers = Vec<Bytes>;

pub(in crate::replica) type SaveAnswer = Box<dyn Fn(&[u8]) + Send + Sync>;

pub(super) struct RememberingStore {
    store: Arc<dyn Store>,
    answers: SortedMap<String, Bytes>,
    save: SaveAnswer,
}

impl RememberingStore {
    pub(super) fn new(store: &Arc<dyn Store>, answers: Answers, save: SaveAnswer) -> Self {
        let with_request = |record: Bytes| Some((Decoder::for_response(&record).read().ok()?, record));
        RememberingStore {
            store: Arc::clone(store),
            answers: answers.into_iter().filter_map(with_request).collect(),
            save,
        }
    }

    /// An error is not remembered, and so neither is a missing object.
    fn answer<T: Wire>(&self, request: String, ask: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let known = self.answers.get(&request).and_then(|it| Decoder::for_response(it).read::<(String, T)>().ok());
        if let Some((_, answer)) = known {
            return Ok(answer);
        }
        let record = (request, ask()?);
        (self.save)(&encode(&record));
        Ok(record.1)
    }
}

impl Store for RememberingStore {
    fn create(&self, name: &str, bytes: &Bytes, transfer: &Arc<Transfer>) -> io::Result<()> {
        self.store.create(name, bytes, transfer)
    }

    fn get(&self, name: &str, len_max: usize) -> io::Result<Bytes> {
        self.answer(format!("get {name} {len_max}"), || self.store.get(name, len_max).map(Vec::from)).map(Bytes::from)
    }

    fn list(&self, directory: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.answer(format!("list {directory} {after}"), || self.store.list(directory, after))
    }

    fn list_directories(&self) -> io::Result<Vec<String>> {
        self.answer("list".to_owned(), || self.store.list_directories())
    }

    fn delete(&self, names: &[String]) -> io::Result<()> {
        let digest = twox_hash::XxHash3_64::oneshot(names.join(" ").as_bytes());
        self.answer(format!("delete {digest}"), || self.store.delete(names))
    }

    fn remove_if_empty(&self, directory: &str) {
        self.store.remove_if_empty(directory);
    }

    fn parallelism(&self) -> usize {
        self.store.parallelism()
    }
}
