//! Opening a broker with its replica: the restore before it, and the writer after it.

use std::io;
use std::path::Path;

use super::reader::Replica;
use super::restore::RestoreOptions;
use super::store::{Access, Objects};
use super::writer::start_writer;
use super::{ReplicaFailure, replica_error};
use crate::broker::{BackgroundMode, Broker, has_data, resolve_symlinks};
use crate::clock::{Clock, SystemClock};
use crate::config::{BrokerConfig, ReplicaLocation};
use crate::entries::{REPLICA_WRITER_FILE, RESTORES_FILE};
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::sys::{Disk, IoContext, RealDisk};

/// The disks and the clock of a machine, which a simulation replaces.
#[derive(Clone)]
pub(crate) struct Host {
    /// Returns the disk for one data directory, to which opening that directory pins it.
    pub(crate) new_disk: Arc<dyn Fn() -> Arc<dyn Disk> + Send + Sync>,
    /// The disk of a replica in a directory.
    pub(crate) store_disk: Arc<dyn Disk>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Host {
    pub(crate) fn real(config: &BrokerConfig) -> Self {
        let (read_mode, barrier) = (config.get_read_mode(), config.get_sync_barrier());
        let new_disk = Arc::new(move || Arc::new(RealDisk::with_read_mode(read_mode).with_barrier(barrier)) as _);
        Host { new_disk, store_disk: Arc::new(RealDisk::default()), clock: Arc::new(SystemClock) }
    }
}

pub(crate) fn open_without_replica(
    path: &Path,
    host: &Host,
    config: BrokerConfig,
    mode: BackgroundMode,
) -> Result<Broker> {
    Broker::open_configured(path, (host.new_disk)(), Arc::clone(&host.clock), config, mode)
}

/// Opens the absolute `path`. Unless that may have to be restored, the store is not contacted.
pub(crate) fn open_broker(path: &Path, host: &Host, mut config: BrokerConfig, mode: BackgroundMode) -> Result<Broker> {
    let open = |config| open_without_replica(path, host, config, mode);
    match config.get_replica_location()?.filter(|_| !config.is_for_tool()) {
        None => return open(config),
        Some(ReplicaLocation::S3 { .. }) => {}
        Some(ReplicaLocation::Directory(root)) => {
            // Commands take the path from the stored settings, and have another working directory.
            let root = std::path::absolute(&root).context("find the replica", &root)?;
            // The replica's volume may hang, so its path is not resolved.
            if root.starts_with(path) || root.starts_with(resolve_symlinks(path)) {
                return Err(Error::illegal_argument("replica.url must be outside the data directory").at_file(&root));
            }
            config = config.replica_url(root);
        }
    }
    let objects = Objects::new(&config, &host.store_disk, Access::Write)?;
    if config.get_replica_restore_if_missing() {
        let (replica, started) = (Replica::open_on(host.clone(), &config)?, SystemClock.instant());
        if let Some(report) = replica.restore_if_missing(path, &RestoreOptions::new())? {
            let (path, url) = (path.display(), objects.url());
            tracing::warn!("{path} had no data, so it was restored from the replica {url}: {report}");
        } else {
            let left = config.get_lock_timeout().saturating_sub(SystemClock.instant() - started);
            config = config.lock_timeout(left); // it may have waited for another restore
            check_hides_no_replica(&replica, path)?;
        }
    }
    let broker = open(config)?;
    start_writer(broker.engine(), objects, mode).context("start the replica", path)?;
    Ok(broker)
}

/// Fails if a command or another program has created `path` before the application's first start, although the replica has points.
/// The application would run without its data, and a restore would discard what that program has written.
fn check_hides_no_replica(replica: &Replica, path: &Path) -> Result<()> {
    let disk = (replica.host.new_disk)();
    let is_unrelated = || {
        let is_missing =
            |name| disk.entry(&path.join(name)).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        Ok::<_, Error>(is_missing(REPLICA_WRITER_FILE) && is_missing(RESTORES_FILE) && has_data(&*disk, path)?)
    };
    // Another instance can become the writer of an empty replica in between.
    if !(is_unrelated()? && replica.find_newest()?.chain.is_some() && is_unrelated()?) {
        return Ok(());
    }
    let (path, url) = (path.display(), replica.objects.url());
    let reason = format!(
        "the replica {url} is of another directory, but was not restored, because a command or another program has already created \
         {path}; move it aside, start again, and then repeat what was written to it, which `thalweg topics` and `thalweg queue jobs` \
         show; if it should replace the replica's state, run `thalweg replica take-over`"
    );
    Err(replica_error(ReplicaFailure::Fenced, reason))
}
