//! The file with the broker settings that the application last used, which tools then respect.
//!
//! It has a line `key=value` for each setting that differs from its default, and does not exist if there is none.

use std::io;
use std::path::Path;

use crate::config::BrokerConfig;
use crate::error::{Error, Result};
use crate::sys::{Disk, RealDisk, SyncPoint, write_via_temporary};
use crate::topic::{SETTINGS, SETTINGS_TEMP, read_text};

/// The prefixes of the keys that concern a process instead of its data.
const KEYS_OF_PROCESS: [&str; 4] = ["local.socket.", "lock.", "max.open.files", "metrics."];

fn read(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    read_text(disk, path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(String::new()) } else { Err(error) })
}

/// Durably stores the settings of the application that has `directory` open.
pub(crate) fn store_settings(disk: &dyn Disk, directory: &Path, config: &BrokerConfig) -> Result<()> {
    let (path, defaults) = (directory.join(SETTINGS), BrokerConfig::new().to_properties());
    let stored = config.to_properties().into_iter().filter(|setting| {
        !defaults.contains(setting) && !KEYS_OF_PROCESS.iter().any(|prefix| setting.0.starts_with(prefix))
    });
    let text: String = stored.map(|(key, value)| format!("{key}={value}\n")).collect();
    if read(disk, &path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    let points = [SyncPoint::MetaProperties, SyncPoint::MetaPropertiesName];
    let written = match text.is_empty() {
        true => disk.remove_file(&path).and_then(|()| disk.sync_dir(directory, points[1])),
        false => write_via_temporary(disk, SETTINGS_TEMP, &path, text.as_bytes(), points),
    };
    written.map_err(|error| Error::io("write", &path, error))
}

impl BrokerConfig {
    /// Returns the settings for a tool that opens the data directory of an application.
    ///
    /// They are the settings that the application last used, such as `store.max.bytes`, except that committed offsets, producer ids and
    /// transactional ids never expire. Opening the directory with them does not replace the application's settings.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) or [`Io`](crate::ErrorKind::Io) if the file `thalweg.settings` cannot be read.
    /// The application writes it again at its next start.
    pub fn for_tool(directory: impl AsRef<Path>) -> Result<Self> {
        let path = directory.as_ref().join(SETTINGS);
        let text = match read(&RealDisk::default(), &path) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => String::new(), // the open reports it
            text => text.map_err(|error| Error::io("read", &path, error))?,
        };
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.is_empty());
        let known = BrokerConfig::new().to_properties();
        // A later release may store more keys.
        let is_newer =
            |line: &&str| line.split_once('=').is_some_and(|(key, _)| known.iter().all(|it| it.0 != key.trim()));
        let settings = lines.filter(|line| !is_newer(line)).map(|line| line.split_once('=').unwrap_or((line, "")));
        Ok(BrokerConfig::from_properties(settings).map_err(|error| error.at_file(&path))?.into_tool_config())
    }
}
