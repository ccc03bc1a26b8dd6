//! The places that can hold a replica, and the requests for its objects.

mod directory;
mod link;
mod remembering;
#[cfg(feature = "s3")]
#[cfg_attr(not(test), allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "not simulated"))]
mod s3;

use std::{fmt, io};

use bytes::Bytes;

use self::directory::DirectoryStore;
use self::link::{Link, Transfer, repeat_if_unanswered};
use self::remembering::RememberingStore;
pub(super) use self::remembering::{Answers, SaveAnswer};
use super::format::{Epoch, HEADER_LEN, Header, Kind, ObjectId, ObjectRef, decode, parse_epoch};
use super::{ReplicaFailure, replica_error, separate_damage};
use crate::cap::Cap;
use crate::clock::Stopwatch;
use crate::collections::SharedSort;
use crate::config::{BrokerConfig, ReplicaLocation};
use crate::error::{Error, Result};
use crate::ipc::Wire;
use crate::random::random_u64;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::sys::{Disk, if_exists};

/// The end of the name of an object that only its creator needs, and only for a moment.
const TEMPORARY_SUFFIX: &str = ".tmp";

/// The size of the first read of a head. Most need no second one.
const HEAD_READ_BYTES: Cap<usize> = Cap::new(32 << 10, 128);

/// The number of objects in one page of a listing, and in one deletion.
const OBJECTS_PER_REQUEST: Cap<usize> = Cap::new(1000, 3);

/// Named, immutable byte strings. A name has parts that `/` separates.
///
/// The error kinds `PermissionDenied`, `InvalidInput`, `NotADirectory`, `ReadOnlyFilesystem` and `Unsupported` mean that a retry is
/// pointless until someone acts.
trait Store: Send + Sync {
    /// Durably creates an object, or fails with `AlreadyExists` if a durable one has this name.
    fn create(&self, name: &str, bytes: &Bytes, transfer: &Arc<Transfer>) -> io::Result<()>;

    /// Returns the first `len_max` bytes of an object, or fails with `NotFound`.
    fn get(&self, name: &str, len_max: usize) -> io::Result<Bytes>;

    /// Returns the last part of the name, and the length, of each object in `directory` for which that part is above `after`.
    fn list(&self, directory: &str, after: &str) -> io::Result<Vec<(String, u64)>>;

    /// Returns the first parts of all names.
    fn list_directories(&self) -> io::Result<Vec<String>>;

    /// Deletes objects. One that is missing counts as deleted.
    fn delete(&self, names: &[String]) -> io::Result<()>;

    /// Makes the objects in `directory` durable. A writer that has failed or was killed can leave some that are only visible.
    fn sync(&self, _directory: &str) -> io::Result<()> {
        Ok(())
    }

    /// Removes what a top directory without objects still occupies.
    fn remove_if_empty(&self, _directory: &str) {}

    /// Returns how many requests are worth making at a time.
    fn parallelism(&self) -> usize;

    /// Makes running and later requests fail, if that is possible.
    fn cancel(&self) {}
}

/// Whether the user of a store builds on the objects that it lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// The objects of one directory of a replica.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The objects with their lengths, in ascending order.
    pub(super) objects: Vec<(ObjectId, u64)>,
    /// The full names of temporary objects.
    pub(super) temporary: Vec<String>,
}

/// The objects of a replica. Clones share the store and its counts.
#[derive(Clone)]
pub(super) struct Objects {
    store: Arc<dyn Store>,
    state: Arc<State>,
    /// Whether a request that gets no answer is repeated after a few seconds.
    is_urgent: bool,
}

#[derive(Default)]
struct State {
    url: String,
    link: Mutex<Link>,
    is_stopped: AtomicBool,
    requests: AtomicU64,
    puts: AtomicU64,
    uploaded_bytes: AtomicU64,
}

/// Omits the store, whose client has credentials.
impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url().fmt(f)
    }
}

impl Objects {
    /// Prepares the store of `config` without sending anything. `disk` holds it if it is a directory.
    pub(super) fn new(config: &BrokerConfig, disk: &Arc<dyn Disk>, access: Access) -> Result<Self> {
        let url = config.get_replica_url().to_owned();
        let store: io::Result<Arc<dyn Store>> = match config.get_replica_location()? {
            None => return Err(Error::illegal_argument("no replica is configured: set replica.url")),
            Some(ReplicaLocation::Directory(root)) => {
                DirectoryStore::new(disk, &root, access).map(|it| Arc::new(it) as _)
            }
            #[cfg(feature = "s3")]
            Some(ReplicaLocation::S3 { bucket, prefix }) => {
                s3::S3Store::new(bucket, prefix, config.get_replica_s3(), access).map(|it| Arc::new(it) as _)
            }
            #[cfg(not(feature = "s3"))]
            Some(ReplicaLocation::S3 { .. }) => {
                Err(io::Error::new(io::ErrorKind::Unsupported, "enable the feature `s3` of the crate thalweg"))
            }
        };
        let store = store.map_err(|error| store_error("use", &url, &error))?;
        Ok(Objects { store, state: Arc::new(State { url, ..State::default() }), is_urgent: false })
    }

    /// Returns a handle for the requests that a point waits for. Each of them takes a thread.
    pub(super) fn urgent(&self) -> Self {
        Objects { is_urgent: true, ..self.clone() }
    }

    /// Returns a handle that takes from `answers` what it can, and passes new ones to `save`. It is only for objects that no longer change.
    pub(super) fn remembering(&self, answers: Answers, save: SaveAnswer) -> Self {
        Objects { store: Arc::new(RememberingStore::new(&self.store, answers, save)), ..self.clone() }
    }

    pub(super) fn url(&self) -> &str {
        &self.state.url
    }

    pub(super) fn parallelism(&self) -> usize {
        self.store.parallelism()
    }

    /// Returns the size of a pack that suits the speed of the last uploads.
    pub(super) fn pack_bytes(&self) -> usize {
        self.state.link.lock().pack_bytes()
    }

    /// Returns whether an object of `len` bytes is much larger than what the link has lately passed.
    pub(super) fn is_too_large(&self, len: usize) -> bool {
        self.state.link.lock().is_too_large(len)
    }

    /// Returns the numbers of requests, of puts, and of uploaded bytes.
    pub(super) fn counts(&self) -> [u64; 3] {
        [&self.state.requests, &self.state.puts, &self.state.uploaded_bytes].map(|count| count.load(Ordering::Relaxed))
    }

    /// Makes all later requests fail with `Closed`.
    pub(super) fn stop(&self) {
        self.state.is_stopped.store(true, Ordering::Release);
        self.store.cancel();
    }

    pub(super) fn check_not_stopped(&self) -> Result<()> {
        let is_stopped = self.state.is_stopped.load(Ordering::Acquire);
        if is_stopped { Err(Error::closed()) } else { Ok(()) }
    }

    /// Makes a request that sends `len` bytes. It must be harmless to make it several times at once.
    fn request<T: Send + 'static>(
        &self,
        operation: &str,
        name: &str,
        len: usize,
        run: impl Fn(&dyn Store, &str, &Arc<Transfer>) -> io::Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        self.check_not_stopped()?;
        let (store, state, owned_name) = (Arc::clone(&self.store), Arc::clone(&self.state), name.to_owned());
        let run = move |transfer: &Arc<Transfer>| {
            state.requests.fetch_add(1, Ordering::Relaxed);
            run(&*store, &owned_name, transfer)
        };
        let result = if self.is_urgent {
            let patience = self.state.link.lock().patience(len);
            repeat_if_unanswered(patience, len, &self.state.is_stopped, Arc::new(run))
        } else {
            run(&Arc::default())
        };
        result.map_err(|error| store_error(&format!("{operation} {name} of"), self.url(), &error))
    }

    /// Returns false if the name is taken.
    fn create(&self, name: &str, bytes: &Bytes) -> Result<bool> {
        let (bytes, state) = (bytes.clone(), Arc::clone(&self.state));
        self.request("write", name, bytes.len(), move |store, name, transfer| {
            state.puts.fetch_add(1, Ordering::Relaxed);
            let stopwatch = Stopwatch::start();
            let created = none_if(io::ErrorKind::AlreadyExists, store.create(name, &bytes, transfer));
            let time = stopwatch.elapsed();
            match &created {
                _ if transfer.is_abandoned() => {}
                Ok(Some(())) => state.link.lock().record_put(bytes.len(), time),
                Err(_) => state.link.lock().record_failed_put(bytes.len(), time),
                Ok(None) => {}
            }
            Ok(created?.is_some())
        })
    }

    fn get(&self, id: ObjectId, len_max: usize) -> Result<Option<Bytes>> {
        // A long download shows no progress here, and would be taken for unanswered.
        let objects = Objects { is_urgent: self.is_urgent && len_max <= HEAD_READ_BYTES.get(), ..self.clone() };
        objects.request("read", &id.to_string(), 0, move |store, name, _| if_exists(store.get(name, len_max)))
    }

    /// Durably creates an object. After an error, the outcome is unknown, and a repetition with the same bytes settles it.
    /// Other bytes under this name count as damage.
    pub(super) fn put(&self, id: ObjectId, bytes: &Bytes) -> Result<ObjectRef> {
        if !self.create(&id.to_string(), bytes)? && self.get(id, bytes.len() + 1)?.as_ref() != Some(bytes) {
            return Err(id.damage("was written by another process"));
        }
        self.state.uploaded_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(ObjectRef { id, len: bytes.len() as u32 })
    }

    /// Fails unless the store refuses to create an object twice. Otherwise two writers could claim one epoch.
    pub(super) fn check_create_is_exclusive(&self, epoch: Epoch) -> Result<()> {
        let name = format!("{}/probe-{:016x}{TEMPORARY_SUFFIX}", Kind::Pack.directory(epoch), random_u64());
        let bytes = Bytes::from_static(b"probe");
        self.create(&name, &bytes)?;
        let checked = self.check_is_not_overwritten(&name, &bytes);
        let _ = self.delete(&[name]); // a sweep deletes it too
        checked
    }

    /// Fails unless the store refuses to create the object `name`, which exists with these bytes.
    pub(super) fn check_is_not_overwritten(&self, name: &str, bytes: &Bytes) -> Result<()> {
        if self.create(name, bytes)? {
            let cause = "it overwrites objects despite `If-None-Match`, so it cannot keep two writers apart";
            return Err(store_error("use", self.url(), &io::Error::new(io::ErrorKind::Unsupported, cause)));
        }
        Ok(())
    }

    /// Makes an object of another writer durable, if it exists.
    pub(super) fn sync(&self, id: ObjectId) -> Result<()> {
        let directory = id.kind.directory(id.epoch);
        self.store.sync(&directory).map_err(|error| store_error(&format!("sync {directory} of"), self.url(), &error))
    }

    pub(super) fn exists(&self, id: ObjectId) -> Result<bool> {
        Ok(self.get(id, 1)?.is_some())
    }

    fn read_start(&self, id: ObjectId, len_max: usize) -> Result<(Header, Bytes)> {
        let bytes = self.get(id, len_max)?.ok_or_else(|| id.damage("is missing"))?;
        Ok((Header::parse(id, &bytes)?, bytes))
    }

    /// Returns whether the object exists and has an intact header.
    pub(super) fn has_header(&self, id: ObjectId) -> Result<bool> {
        Ok(separate_damage(self.read_start(id, HEADER_LEN))?.is_ok())
    }

    /// Reads and verifies the head of an object, without its body.
    pub(super) fn read_head<T: Wire>(&self, id: ObjectId) -> Result<(T, ObjectRef)> {
        let (mut header, mut bytes) = self.read_start(id, HEAD_READ_BYTES.get())?;
        if bytes.len() < header.head_end() {
            (header, bytes) = self.read_start(id, header.head_end())?;
        }
        Ok((decode(id, header.head(&bytes)?)?, ObjectRef { id, len: header.object_len() }))
    }

    /// Reads and verifies a whole object, and returns its body.
    pub(super) fn read_body(&self, id: ObjectId) -> Result<Bytes> {
        let (header, bytes) = self.read_start(id, id.kind.object_len_max() + 1)?;
        header.body(&bytes)
    }

    /// Lists the objects of one kind in an epoch, or only those whose number is above that of `after`.
    pub(super) fn list(&self, kind: Kind, epoch: Epoch, after: Option<ObjectId>) -> Result<Listing> {
        let (directory, after) = (kind.directory(epoch), after.map(ObjectId::file_name).unwrap_or_default());
        let found = self.request("list", &directory, 0, move |store, directory, _| store.list(directory, &after))?;
        self.state.requests.fetch_add((found.len() / OBJECTS_PER_REQUEST.get()) as u64, Ordering::Relaxed);
        let mut listing = Listing::default();
        for (name, len) in found {
            listing.objects.extend(ObjectId::parse(kind, epoch, &name).map(|id| (id, len)));
            listing.temporary.extend(name.ends_with(TEMPORARY_SUFFIX).then(|| format!("{directory}/{name}")));
        }
        listing.objects.shared_sort();
        Ok(listing)
    }

    /// Returns the epochs that may have objects besides their claim, in ascending order.
    pub(super) fn list_epochs(&self) -> Result<Vec<Epoch>> {
        let names = self.request("list", "the top", 0, |store, _, _| store.list_directories())?;
        let mut epochs: Vec<_> = names.iter().filter_map(|name| parse_epoch(name)).collect();
        epochs.shared_sort();
        Ok(epochs)
    }

    pub(super) fn delete(&self, names: &[String]) -> Result<()> {
        names
            .chunks(OBJECTS_PER_REQUEST.get())
            .map(<[_]>::to_vec)
            .try_for_each(|names| self.request("delete", "objects", 0, move |store, _, _| store.delete(&names)))
    }

    pub(super) fn remove_if_empty(&self, epoch: Epoch) {
        self.store.remove_if_empty(&format!("{epoch:010}"));
    }
}

fn none_if<T>(kind: io::ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        result => result.map(Some),
    }
}

const FULL_STORE_ADVICE: &str = "; add space, or shorten replica.retention.ms and replica.manifest.retention.ms";

fn store_error(operation: &str, url: &str, error: &io::Error) -> Error {
    use io::ErrorKind::{InvalidInput, NotADirectory, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    let failure = match error.kind() {
        PermissionDenied | InvalidInput | NotADirectory | ReadOnlyFilesystem | Unsupported => ReplicaFailure::Rejected,
        _ => ReplicaFailure::Unavailable,
    };
    let advice = if crate::sys::is_disk_full_error(error) { FULL_STORE_ADVICE } else { "" };
    replica_error(failure, format!("could not {operation} the replica {url}: {error}{advice}"))
}
