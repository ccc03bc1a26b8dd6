//! [`Replica`], through which a program uses a replica without a broker.

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use super::claims::{Identity, Newest};
use super::history::{History, Point};
use super::open::Host;
use super::store::{Access, Objects};
use crate::broker::has_data;
use crate::config::BrokerConfig;
use crate::entries::REPLICA_WRITER_FILE;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{AtomicU64, Ordering};
use crate::sys::IoContext;

/// A replica, for listing, verifying and restoring its points. It works on any machine, also while a broker writes to the replica.
///
/// The calls block. Except for the two that take over, they need only the permissions to read and list. Each fails with
/// [`ErrorKind::Replica`] if the store does. Once S3 has answered, they repeat a failing request for five times
/// `replica.s3.request.timeout.ms`.
///
/// ```
/// use thalweg::replica::{Replica, RestoreOptions};
///
/// # fn main() -> thalweg::Result<()> {
/// # let (dir, url) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
/// # let (url, target) = (url.path(), dir.path().join("drill"));
/// # thalweg::Broker::open_with(dir.path().join("data"), thalweg::BrokerConfig::new().replica_url(url))?.close()?;
/// let replica = Replica::open(url)?;
/// let oldest = replica.points()?[0];
/// let report = replica.restore(&target, &RestoreOptions::new().at(oldest.time).pause_queues(true))?;
/// assert_eq!(report.point, oldest);
/// # Ok(())
/// # }
/// ```
pub struct Replica {
    pub(super) objects: Objects,
    pub(super) host: Host,
    /// How long a restore waits for another process that has its target.
    pub(super) lock_timeout: Duration,
    on_progress: Box<dyn Fn(u64, u64) + Send + Sync>,
}

impl Replica {
    /// Refers to the replica at `url`, which is what [`BrokerConfig::replica_url`] accepts. Nothing is sent yet.
    ///
    /// # Errors
    ///
    /// The same as [`open_with`](Replica::open_with).
    pub fn open(url: impl AsRef<OsStr>) -> Result<Self> {
        Replica::open_with(&BrokerConfig::new().replica_url(url))
    }

    /// Refers to the replica that the `replica.` settings of `config` describe. Nothing is sent yet.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](ErrorKind::InvalidConfig) for an invalid URL, and [`Replica`](ErrorKind::Replica) if S3 lacks its feature or
    /// credentials.
    pub fn open_with(config: &BrokerConfig) -> Result<Self> {
        Replica::open_on(Host::real(config), config)
    }

    pub(crate) fn open_on(host: Host, config: &BrokerConfig) -> Result<Self> {
        config.check()?;
        let objects = Objects::new(config, &host.store_disk, Access::Read)?;
        Ok(Replica { objects, host, lock_timeout: config.get_lock_timeout(), on_progress: Box::new(|_, _| {}) })
    }

    /// Calls `report` with the bytes that are done and their total, while a restore or a deep verification downloads. It may be
    /// called from several threads.
    pub fn on_progress(self, report: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        Replica { on_progress: Box::new(report), ..self }
    }

    /// Returns a function that adds bytes to the progress of a download of `total` bytes.
    pub(super) fn start_progress(&self, total: u64) -> impl Fn(u64) + Sync {
        let done = AtomicU64::new(0);
        (self.on_progress)(0, total);
        move |bytes| (self.on_progress)(done.fetch_add(bytes, Ordering::Relaxed) + bytes, total)
    }

    /// Returns the kept points, oldest first. A point whose own object cannot be read is left out, and [`verify`](Replica::verify)
    /// reports it.
    pub fn points(&self) -> Result<Vec<Point>> {
        Ok(self.history()?.map(|history| history.points().collect()).unwrap_or_default())
    }

    /// Reads the history. A sweep can delete objects meanwhile, so damage counts only if it is found twice.
    pub(super) fn history(&self) -> Result<Option<History>> {
        let read = || Newest::find(&self.objects)?.chain.map(|chain| History::read(&self.objects, chain)).transpose();
        match read()? {
            Some(history) if !history.damage.is_empty() => read(),
            history => Ok(history),
        }
    }

    /// Makes the closed data directory `directory` the one that writes to this replica, and fences the previous writer. Its next
    /// open publishes its state as the newest point. Older points stay until they expire.
    ///
    /// A broker that is open uses [`ReplicaWriter::take_over`](super::ReplicaWriter::take_over).
    ///
    /// # Errors
    ///
    /// [`NotADataDirectory`](ErrorKind::NotADataDirectory), and the errors of the disk and the store.
    pub fn take_over(&self, directory: impl AsRef<Path>) -> Result<()> {
        let (disk, directory) = ((self.host.new_disk)(), directory.as_ref());
        if !has_data(&*disk, directory)? {
            return Err(Error::new(ErrorKind::NotADataDirectory {
                directory: directory.into(),
                found: "nothing".into(),
            }));
        }
        let identity = Identity::new();
        Newest::find(&self.objects)?.claim_next(&self.objects, identity.writer)?;
        identity.write(&*disk, directory).context("write", &directory.join(REPLICA_WRITER_FILE))
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replica").field(&self.objects.url()).finish()
    }
}
