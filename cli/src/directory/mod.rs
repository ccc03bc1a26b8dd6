//! Access to the data directory: through the application's socket, through a [stand-in](stand_in) for it, or by reading the files.

#[cfg(unix)]
mod identity;
mod stand_in;

use std::path::Path;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use thalweg::admin::TopicDescription;
use thalweg::{Broker, Connection, ConnectionConfig, ErrorKind, ReadOnlyBroker};

#[cfg(unix)]
pub(crate) use self::identity::{leave_root, write_for_application};
use self::stand_in::StandIn;
use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::output::notice;
use crate::stop::StopSignal;

const SOCKET_FILE: &str = "thalweg.sock";
const LOCK_FILE: &str = ".lock";

/// What every command says after the directory's owner was killed or has crashed.
const KILLED: &str = "the application is not running, and has not closed the directory";

const STOPPED: &str = "the application is not running, or has its socket turned off";

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The default of `--wait` for a change. The lock's holder is then another command, or an application that is starting.
const DEFAULT_WAIT_FOR_CHANGE: Duration = Duration::from_secs(5);

/// How long a command waits at least for the directory's next owner, which may have to recover it.
const RECONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(60);

#[cfg(not(unix))]
pub(crate) fn write_for_application(_: &Path) -> Result<()> {
    Ok(())
}

#[cfg(not(unix))]
pub(crate) use write_for_application as leave_root;

/// Connects to the process that has the directory open.
pub(crate) fn connect(path: &Path, reconnect_timeout: Duration) -> thalweg::Result<Connection> {
    Broker::connect_with(path, ConnectionConfig::new().reconnect_timeout(reconnect_timeout))
}

/// The result of a change, and that of closing the directory after it.
pub(crate) type Changed<T> = (T, thalweg::Result<()>);

/// Why a change has not run.
pub(crate) enum Unopened {
    /// Another process has the directory open, and accepts no connection.
    Locked(String),
    Failed(CommandError),
}

impl<E: Into<CommandError>> From<E> for Unopened {
    fn from(error: E) -> Self {
        Unopened::Failed(error.into())
    }
}

/// Runs `change` as a client of the application or of a stand-in. It waits up to `wait` for a directory that is locked.
pub(crate) fn run_change<T>(
    path: &Path,
    wait: Duration,
    change: impl FnOnce(&Connection) -> T,
) -> Result<Changed<T>, Unopened> {
    let (started, stand_in, mut has_opened) = (Instant::now(), StandIn::new(path), false);
    let connection = loop {
        let cause = match connect(path, wait.max(RECONNECT_TIMEOUT_MIN)) {
            Ok(connection) => break Arc::new(connection),
            Err(cause) => cause,
        };
        // The stand-in may have given the directory away already, and then another attempt is right.
        let has_no_socket = has_opened && stand_in.is_open() || cfg!(not(unix));
        if has_no_socket {
            stand_in.finish()?;
            return change_without_socket(path, wait, change);
        }
        match stand_in.open()? {
            Ok(()) => has_opened = true,
            Err(error) if !is_locked(&error) => return Err(error.into()),
            Err(_) if started.elapsed() < wait => pause()?,
            Err(error) if !matches!(cause.kind(), ErrorKind::NotRunning { .. }) => {
                return Err(Unopened::Locked(format!("{error}, and the connection to it failed: {cause}")));
            }
            Err(error) => return Err(locked_without_socket(&error)),
        }
    };
    stand_in.watch(Arc::clone(&connection))?;
    let changed = change(&connection);
    Ok((changed, stand_in.finish()))
}

/// The system or the file system has no sockets, so an application that starts must wait for the end of `change`.
fn change_without_socket<T>(
    path: &Path,
    wait: Duration,
    change: impl FnOnce(&Connection) -> T,
) -> Result<Changed<T>, Unopened> {
    write_for_application(path)?;
    let (mut change, mut changed) = (Some(change), None);
    let closed = retry_while_locked(wait, || {
        Broker::borrow(path, |broker| changed = change.take().map(|change| change(broker)))
    })?;
    match (changed, closed) {
        (Some(changed), closed) => Ok((changed, closed)),
        (None, Err(error)) if is_locked(&error) => Err(locked_without_socket(&error)),
        (None, Err(error)) => Err(error.into()),
        (None, Ok(())) => Err(CommandError::Failed("internal error: the change has not run".to_owned()).into()),
    }
}

fn locked_without_socket(error: &thalweg::Error) -> Unopened {
    Unopened::Locked(format!(
        "{error}, which accepts no connections: it may be starting, be another command, or have local.socket.enable=false; stop \
         that process, or pass --wait to wait for it"
    ))
}

impl GlobalOptions {
    /// Opens the directory read-only. This works while another process has it open.
    pub(crate) fn open_read_only(&self) -> Result<ReadOnlyBroker> {
        if !self.dir.exists() {
            return failed(format!("there is no directory {}: specify one with -d or THALWEG_DIR", self.dir.display()));
        }
        let reader = ReadOnlyBroker::open(&self.dir)?;
        static CHECK: Once = Once::new();
        CHECK.call_once(|| {
            if self.dir.join(SOCKET_FILE).exists() && self.connect().is_err_and(|error| was_killed(&self.dir, &error)) {
                notice(KILLED);
            }
        });
        Ok(reader)
    }

    /// Connects to the process that has the directory open, for reading. Its calls fail once that process has ended.
    pub(crate) fn connect(&self) -> thalweg::Result<Connection> {
        connect(&self.dir, Duration::ZERO)
    }

    /// Calls `open`, which locks the directory and may create it. It is repeated for up to `--wait` while another process has the lock.
    pub(crate) fn with_lock<T>(&self, open: impl FnMut() -> thalweg::Result<T>) -> Result<thalweg::Result<T>> {
        let is_new = self.is_new();
        Ok(retry_while_locked(self.wait.unwrap_or_default(), open)?.inspect(|_| self.report_creation_if(is_new)))
    }

    /// Runs `change` on an existing data directory.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        self.open_read_only()?; // an empty directory, such as an unmounted volume, must not become a data directory
        self.create_and_change(change)
    }

    /// Runs `change`, and creates the directory if necessary. An error says if the change has run, because repeating it could apply
    /// it twice.
    pub(crate) fn create_and_change<T>(&self, change: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        let is_new = self.is_new();
        let change = |connection: &Connection| {
            self.report_creation_if(is_new);
            change(connection)
        };
        match run_change(&self.dir, self.wait.unwrap_or(DEFAULT_WAIT_FOR_CHANGE), change) {
            Ok((Ok(_), Err(error))) => failed(format!(
                "the command has run, but the directory could not be closed cleanly, so writes to topics with durability \
                 os or interval may not be on the disk: {error}"
            )),
            Ok((changed, _)) => changed,
            Err(Unopened::Locked(message)) => failed(message),
            Err(Unopened::Failed(error)) => Err(error),
        }
    }

    fn is_new(&self) -> bool {
        !self.dir.join("meta.properties").exists() && ReadOnlyBroker::open(&self.dir).is_err()
    }

    /// The path may be mistyped, or be that of a volume that is not mounted.
    fn report_creation_if(&self, is_new: bool) {
        if is_new {
            notice(format!(
                "created the data directory {}",
                std::path::absolute(&self.dir).as_ref().unwrap_or(&self.dir).display()
            ));
        }
    }
}

/// Says that a command shows the stored state because an application that runs has not answered.
pub(crate) fn report_unanswered(error: &thalweg::Error) {
    if matches!(error.kind(), ErrorKind::Timeout { .. } | ErrorKind::ConnectionLost { .. }) {
        notice(format!("showing the stored state, because the application did not answer: {error}"));
    }
}

/// Says why a command shows the stored state, given the error of its request to the application.
pub(crate) fn report_stored_state(path: &Path, error: &thalweg::Error) {
    notice(match error.kind() {
        _ if was_killed(path, error) => "showing the stored state".to_owned(), // opening the directory has said why
        ErrorKind::NotRunning { .. } => format!("{STOPPED}; showing the stored state"),
        _ => format!("showing the stored state, because the application did not answer: {error}"),
    });
}

/// Returns what a failed connection says about the application, unless `path` may be wrong.
pub(crate) fn why_not_running(path: &Path, error: &thalweg::Error) -> Option<&'static str> {
    let is_absent = matches!(error.kind(), ErrorKind::NotRunning { .. }) && path.join(LOCK_FILE).exists();
    if was_killed(path, error) { Some(KILLED) } else { is_absent.then_some(STOPPED) }
}

/// Returns whether a failed connection shows that the directory's last owner was killed or has crashed. Only such a process
/// leaves a socket that refuses connections.
pub(crate) fn was_killed(path: &Path, error: &thalweg::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotRunning { .. }) && path.join(SOCKET_FILE).exists()
}

/// Returns whether a call has failed because the directory's owner has ended, and not because of what it has asked.
pub(crate) fn is_owner_gone(error: &thalweg::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotRunning { .. } | ErrorKind::ConnectionLost { .. } | ErrorKind::Closed)
}

fn is_locked(error: &thalweg::Error) -> bool {
    matches!(error.kind(), ErrorKind::DirectoryLocked { .. })
}

fn retry_while_locked<T>(
    timeout: Duration,
    mut open: impl FnMut() -> thalweg::Result<T>,
) -> Result<thalweg::Result<T>> {
    let started = Instant::now();
    loop {
        match open() {
            Err(error) if is_locked(&error) && started.elapsed() < timeout => pause()?,
            opened => return Ok(opened),
        }
    }
}

fn pause() -> Result<()> {
    std::thread::sleep(LOCK_RETRY_INTERVAL);
    if StopSignal::was_received() { failed("interrupted") } else { Ok(()) }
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
        .filter(|other| {
            other.name() != name && distance(other) <= name.len().div_ceil(4).min(3).min(name.len().saturating_sub(1))
        })
        .min_by_key(distance);
    match create() {
        // Another command of the same pipeline was faster.
        Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => return Ok(broker.topic(name)?),
        created => created?,
    }
    notice(match similar {
        Some(similar) => format!("created the {kind} {name}; did you mean {}?", similar.name()),
        None => format!("created the {kind} {name}"),
    });
    Ok(broker.topic(name)?)
}
