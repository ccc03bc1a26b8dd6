//! Opening a data directory, which starts the broker and then its local socket.

use std::path::{Path, PathBuf};

use crate::broker::{BackgroundMode, Broker, store_settings};
use crate::config::{BrokerConfig, ConnectionConfig};
use crate::error::{Error, Result};
use crate::ipc_broker::{Connection, IpcListener};
use crate::replica::{Host, open_broker, open_without_replica};
use crate::sys::{BorrowMark, Disk, RealDisk};

impl Broker {
    /// Opens a data directory, and recovers it after a crash. A missing directory is created.
    ///
    /// [`recovery`](Broker::recovery) reports what was found. A damaged partition does not prevent the others from opening.
    ///
    /// # Errors
    ///
    /// - [`DirectoryLocked`](crate::ErrorKind::DirectoryLocked) if the directory is already open.
    /// - [`NotADataDirectory`](crate::ErrorKind::NotADataDirectory) if it contains something else.
    /// - [`Io`](crate::ErrorKind::Io) if this user lacks write permission for a file that the broker appends to.
    ///
    /// In these three cases, the directory is unchanged apart from its lock file. Other errors of the operating system
    /// are also reported as `Io`.
    pub fn open(directory: impl AsRef<Path>) -> Result<Self> {
        // The defaults have no replica, so a program that uses them does not link its code.
        Broker::open_by(open_without_replica, directory.as_ref(), BrokerConfig::new())
    }

    /// Opens a data directory like [`open`](Broker::open), with the given settings. They apply until the broker is closed.
    ///
    /// ```
    /// use thalweg::{Broker, BrokerConfig, StoreFullPolicy};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let dir = dir.path();
    /// let config = BrokerConfig::new().store_max_bytes(Some(1 << 30)).store_full_policy(StoreFullPolicy::DropOldest);
    /// let broker = Broker::open_with(dir, config)?;
    /// println!("{}", broker.stats());
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The errors of [`open`](Broker::open), and [`InvalidConfig`](crate::ErrorKind::InvalidConfig).
    /// [`Replica`](crate::ErrorKind::Replica) if the replica's settings are unusable, or a directory that needs a restore
    /// does not get one.
    pub fn open_with(directory: impl AsRef<Path>, config: BrokerConfig) -> Result<Self> {
        Broker::open_by(open_broker, directory.as_ref(), config)
    }

    fn open_by(
        open: fn(&Path, &Host, BrokerConfig, BackgroundMode) -> Result<Broker>,
        directory: &Path,
        config: BrokerConfig,
    ) -> Result<Self> {
        config.check()?;
        let (path, is_listening) = (absolute_path(directory)?, config.get_local_socket_enable());
        #[cfg(feature = "_scheduler")]
        let is_listening = is_listening && !crate::scheduler::is_active(); // few simulations need its threads
        let broker = open(&path, &Host::real(&config), config, BackgroundMode::Threads)?;
        let config = &broker.engine().config;
        if !config.is_for_tool()
            && let Err(error) = store_settings(&*broker.engine().topics.layout().disk, &path, config)
        {
            tracing::warn!("{error}; while this process is not running, commands may not respect its limits");
        }
        if is_listening && let Some(listener) = IpcListener::start(&broker, &path) {
            broker.attach(Box::new(listener));
        }
        Ok(broker)
    }

    /// Opens a data directory for one short `change`, and closes it again. It is meant for tools.
    ///
    /// The broker has the [application's settings](BrokerConfig::for_tool), and runs no retention or compaction unless asked. Other
    /// processes can connect to it, but their workers get no new jobs.
    ///
    /// An application that opens the directory meanwhile waits for up to two minutes instead of failing, except on Windows. A longer
    /// `change` should return once the directory [is wanted](Broker::is_wanted).
    ///
    /// # Errors
    ///
    /// The errors of [`open`](Broker::open), [`BrokerConfig::for_tool`] and [`close`](Broker::close).
    pub fn borrow<T>(directory: impl AsRef<Path>, change: impl FnOnce(&Connection) -> T) -> Result<T> {
        let _ = RealDisk::default().create_dir(&absolute_path(directory.as_ref())?); // for the mark; the open reports an error
        let (config, _mark) = (BrokerConfig::for_tool(&directory)?, BorrowMark::set(directory.as_ref()));
        let connection = Connection::from(Broker::open_with(directory, config.into_borrowing_config())?);
        let result = change(&connection);
        connection.close().map(|()| result)
    }

    /// Connects to the process that has a data directory open. See [Other processes](crate::manual::processes).
    ///
    /// # Errors
    ///
    /// - [`NotRunning`](crate::ErrorKind::NotRunning) if no process listens on the directory's socket.
    /// - [`Io`](crate::ErrorKind::Io) if this user may not write to the directory, and on Windows.
    /// - [`Timeout`](crate::ErrorKind::Timeout) if that process does not respond, or has no connection left.
    pub fn connect(directory: impl AsRef<Path>) -> Result<Connection> {
        Broker::connect_with(directory, ConnectionConfig::new())
    }

    /// Connects like [`connect`](Broker::connect), with the given settings.
    ///
    /// # Errors
    ///
    /// The same as [`connect`](Broker::connect).
    pub fn connect_with(directory: impl AsRef<Path>, config: ConnectionConfig) -> Result<Connection> {
        Connection::connect(&absolute_path(directory.as_ref())?, &config)
    }
}

/// Makes a path absolute, because the process may change its working directory later.
fn absolute_path(path: &Path) -> Result<PathBuf> {
    if path.as_os_str().is_empty() {
        return Err(Error::illegal_argument("the path of the data directory is empty"));
    }
    std::path::absolute(path).map_err(|error| Error::io("resolve the path of the data directory", path, error))
}
