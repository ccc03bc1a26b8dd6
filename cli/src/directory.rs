//! Opening the data directory, or connecting to the application that has it open.

use std::time::{Duration, Instant};

use thalweg::admin::TopicDescription;
use thalweg::{Broker, BrokerConfig, Connection, ConnectionConfig, ErrorKind, ReadOnlyBroker};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::output::notice;
use crate::stop::StopSignal;

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The default of `--wait` for a change. The lock's holder is then another command, or an application that is starting.
const DEFAULT_WAIT_FOR_CHANGE: Duration = Duration::from_secs(5);

/// How long a command waits at least for an application that restarts.
const RECONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(10);

impl GlobalOptions {
    /// Opens the directory read-only. This works while another process has it open.
    pub(crate) fn open_read_only(&self) -> Result<ReadOnlyBroker> {
        if !self.dir.exists() {
            return failed(format!("there is no directory {}: specify one with -d or THALWEG_DIR", self.dir.display()));
        }
        Ok(ReadOnlyBroker::open(&self.dir)?)
    }

    /// Connects to the application that has the directory open.
    pub(crate) fn connect(&self) -> thalweg::Result<Connection> {
        let reconnect_timeout = self.wait.unwrap_or_default().max(RECONNECT_TIMEOUT_MIN);
        Broker::connect_with(&self.dir, ConnectionConfig::new().reconnect_timeout(reconnect_timeout))
    }

    /// Connects to the application, or else opens an existing data directory for writing.
    pub(crate) fn open_existing(&self) -> Result<Connection> {
        self.open_read_only()?; // an empty directory, such as an unmounted volume, must not become a data directory
        self.open_or_create()
    }

    /// Connects to the application, or else opens the directory for writing, creating it if necessary.
    fn open_or_create(&self) -> Result<Connection> {
        let mut connect_error = None;
        let opened = retry_while_locked(self.wait.unwrap_or(DEFAULT_WAIT_FOR_CHANGE), || {
            match self.connect() {
                Ok(connection) => return Ok(Ok(connection)),
                Err(error) => connect_error = Some(error),
            }
            self.begin_writing()?;
            // Without a socket, because no process would take over the clients when this command ends.
            Ok(Broker::open_with(&self.dir, BrokerConfig::new().local_socket_enable(false)).map(Connection::from))
        })?;
        match (opened, connect_error) {
            (Ok(connection), _) => Ok(connection),
            (Err(error), Some(cause)) if is_locked(&error) && !matches!(cause.kind(), ErrorKind::NotRunning { .. }) => {
                failed(format!("{error}, and the connection to it failed: {cause}"))
            }
            (Err(error), _) if is_locked(&error) => failed(format!(
                "{error}, which accepts no connections: it may be starting, be another command, or have \
                 local.socket.enable=false; stop that process, or pass --wait to wait for it"
            )),
            (Err(error), _) => Err(error.into()),
        }
    }

    /// Calls `open`, which locks the directory and may write to it. It is repeated for up to `--wait` while another process has
    /// the lock.
    pub(crate) fn with_lock<T>(&self, open: impl Fn() -> thalweg::Result<T>) -> Result<thalweg::Result<T>> {
        self.begin_writing()?;
        retry_while_locked(self.wait.unwrap_or_default(), || Ok(open()))
    }

    /// Runs `change` on an existing data directory, and closes the directory even if that fails.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        self.close_after(self.open_existing()?, change)
    }

    /// Runs `change` like [`change`](GlobalOptions::change), and creates the directory if necessary.
    pub(crate) fn create_and_change<T>(&self, change: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        self.close_after(self.open_or_create()?, change)
    }

    fn close_after<T>(&self, broker: Connection, change: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        let changed = change(&broker);
        let closed = self.close_changed(broker);
        changed.and_then(|changed| closed.map(|()| changed))
    }

    /// Closes `broker` after a change. An error says that the change has run, because repeating it could apply it twice.
    pub(crate) fn close_changed(&self, broker: Connection) -> Result<()> {
        match self.close(broker) {
            Err(CommandError::Failed(reason)) => failed(format!(
                "the command has run, but the directory could not be closed cleanly, so writes to topics with durability \
                 os or interval may not be on the disk: {reason}"
            )),
            closed => closed,
        }
    }

    /// Closes `broker`. An application that waits for the lock can use the directory at once.
    pub(crate) fn close(&self, broker: Connection) -> Result<()> {
        let handed_over = self.hand_over_new_files();
        broker.close().map_err(Into::into).and(handed_over)
    }

    /// Prepares for files to be created in the directory.
    pub(crate) fn begin_writing(&self) -> Result<()> {
        #[cfg(unix)]
        if let Some(directory) = crate::ownership::ForeignDirectory::open(&self.dir) {
            StopSignal::on_signals()?; // so that Ctrl-C does not leave files to root
            let _ = self.foreign_directory.set(directory);
        }
        Ok(())
    }

    /// Gives the files that the command has created as root to the directory's owner.
    pub(crate) fn hand_over_new_files(&self) -> Result<()> {
        #[cfg(unix)]
        if let Some(Err(error)) = self.foreign_directory.get().map(|directory| directory.hand_over_new_files()) {
            return failed(format!(
                "cannot give the new files in {} to its owner: {error}; run chown -R on it",
                self.dir.display()
            ));
        }
        Ok(())
    }
}

/// Says that a command shows the stored state because an application that runs has not answered.
pub(crate) fn report_unanswered(error: &thalweg::Error) {
    if matches!(error.kind(), ErrorKind::Timeout { .. } | ErrorKind::ConnectionLost { .. }) {
        notice(format!("showing the stored state, because the application did not answer: {error}"));
    }
}

fn is_locked(error: &thalweg::Error) -> bool {
    matches!(error.kind(), ErrorKind::DirectoryLocked { .. })
}

fn retry_while_locked<T>(
    timeout: Duration,
    mut open: impl FnMut() -> Result<thalweg::Result<T>>,
) -> Result<thalweg::Result<T>> {
    let started = Instant::now();
    loop {
        match open()? {
            Err(error) if is_locked(&error) && started.elapsed() < timeout => {}
            opened => return Ok(opened),
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
        if StopSignal::was_received() {
            return failed("interrupted");
        }
    }
}

/// Returns the topic `name`. If it is missing, calls `create` and says so, because the name may be a typo.
pub(crate) fn find_or_create_topic(
    broker: &Connection,
    name: &str,
    kind: &str,
    create: impl FnOnce() -> thalweg::Result<()>,
) -> Result<TopicDescription> {
    match broker.topic(name) {
        Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {}
        found => return Ok(found?),
    }
    let distance = |other: &TopicDescription| strsim::osa_distance(&name.to_lowercase(), &other.name().to_lowercase());
    let similar = broker
        .topics()?
        .into_iter()
        .filter(|other| distance(other) <= name.len().div_ceil(4).min(3).min(name.len().saturating_sub(1)))
        .min_by_key(distance);
    create()?;
    notice(match similar {
        Some(similar) => format!("created the {kind} {name}; did you mean {}?", similar.name()),
        None => format!("created the {kind} {name}"),
    });
    Ok(broker.topic(name)?)
}
