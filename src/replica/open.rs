//! Opening a broker with its replica: the restore before it, and the writer after it.

use std::fmt;
use std::path::Path;

use super::reader::Replica;
use super::restore::RestoreOptions;
use super::store::{Access, Objects};
use super::writer::start_writer;
use crate::broker::{BackgroundMode, Broker, resolve_symlinks};
use crate::clock::{Clock, SystemClock};
use crate::config::{BrokerConfig, ReplicaLocation};
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::sys::{Disk, RealDisk};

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

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

/// Opens the absolute `path`. Unless that has to be restored, the store is not contacted.
pub(crate) fn open_broker(path: &Path, host: &Host, mut config: BrokerConfig, mode: BackgroundMode) -> Result<Broker> {
    let open = |config| Broker::open_configured(path, (host.new_disk)(), Arc::clone(&host.clock), config, mode);
    match config.get_replica_location()?.filter(|_| !config.is_for_tool()) {
        None => return open(config),
        Some(ReplicaLocation::S3 { .. }) => {}
        Some(ReplicaLocation::Directory(root)) => {
            // Commands take the path from the stored settings, and have another working directory.
            let root = std::path::absolute(&root).map_err(|error| Error::io("find the replica", &root, error))?;
            // The replica's volume may hang, so its path is not resolved.
            if root.starts_with(path) || root.starts_with(resolve_symlinks(path)) {
                return Err(Error::illegal_argument("replica.url must be outside the data directory").at_file(&root));
            }
            config = config.replica_url(root);
        }
    }
    let objects = Objects::new(&config, &host.store_disk, Access::Write)?;
    if config.get_replica_restore_if_missing()
        && let Some(report) =
            Replica::open_on(host.clone(), &config)?.restore_if_missing(path, &RestoreOptions::new())?
    {
        tracing::warn!(
            "{} had no data, so it was restored from the replica {}: {report}",
            path.display(),
            objects.url()
        );
    }
    let broker = open(config)?;
    start_writer(broker.engine(), objects, mode).map_err(|error| Error::io("start the replica of", path, error))?;
    Ok(broker)
}
