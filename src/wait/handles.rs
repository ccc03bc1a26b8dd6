//! A list of the open handles of named things, such as queues.

use std::any::Any;

use crate::sync::{Arc, Mutex, Weak};

type Handle = dyn Any + Send + Sync;

/// A shorter list is searched for closed handles at each addition.
const SHORT_LIST_LEN: usize = 16;

/// Lets a higher layer find its handles by name. It does not keep them alive.
#[derive(Debug, Default)]
pub(crate) struct OpenHandles(Mutex<Vec<(Arc<str>, Weak<Handle>)>>);

impl OpenHandles {
    pub(crate) fn add<T: Any + Send + Sync>(&self, name: &Arc<str>, handle: &Arc<T>) {
        let mut handles = self.0.lock();
        // A closed handle keeps its allocation while it is listed.
        if handles.len() == handles.capacity() || handles.len() < SHORT_LIST_LEN {
            handles.retain(|(_, handle)| 0 < handle.strong_count());
            let len = handles.len();
            handles.reserve(len); // so that the next search is as far away as this one was long
        }
        handles.push((Arc::clone(name), Arc::<T>::downgrade(handle)));
    }

    pub(crate) fn named<T: Any + Send + Sync>(&self, name: &str) -> Vec<Arc<T>> {
        let found: Vec<_> =
            self.0.lock().iter().filter(|(other, _)| **other == *name).map(|(_, it)| Weak::clone(it)).collect();
        found.iter().filter_map(|handle| handle.upgrade()?.downcast().ok()).collect()
    }
}
