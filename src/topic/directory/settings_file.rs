//! The file with the broker settings that the application last used, which tools then respect.
//!
//! It has a line `key=value` for each setting that differs from its default, and does not exist if there is none.

use std::io;
use std::path::Path;

use crate::config::BrokerConfig;
use crate::entries::{SETTINGS, SETTINGS_TEMP};
use crate::error::Result;
use crate::sys::{Disk, IoContext, RealDisk, SyncPoint, if_exists, write_via_temporary};
use crate::topic::read_text;

/// The prefixes of the keys that concern a process instead of its data.
const KEYS_OF_PROCESS: [&str; 4] = ["local.socket.", "lock.", "max.open.files", "metrics."];

fn read(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    Ok(if_exists(read_text(disk, path))?.unwrap_or_default())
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
    written.context("write", &path)
}

/// Reads the settings in the file at `path`. Without that file, they are the defaults.
pub(crate) fn load_settings(disk: &dyn Disk, path: &Path) -> io::Result<BrokerConfig> {
    let text = match read(disk, path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => String::new(), // the open reports it
        text => text?,
    };
    let lines = text.trim_start_matches('\u{feff}').split(['\r', '\n']).map(str::trim);
    // Only the paths and addresses of a replica have capital letters that matter.
    let fold_case = |line: &str| if line.starts_with("replica.") { line.into() } else { line.to_ascii_lowercase() };
    let lines: Vec<_> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(fold_case).collect();
    let known = BrokerConfig::new().to_properties();
    // A later release may store more keys.
    let is_key = |key: &str| key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.');
    let is_newer = |(key, _): &(&str, &str)| is_key(key.trim()) && known.iter().all(|it| it.0 != key.trim());
    let settings: Option<Vec<_>> = lines.iter().map(|line| line.split_once('=')).collect();
    let config =
        settings.and_then(|all| BrokerConfig::from_properties(all.into_iter().filter(|it| !is_newer(it))).ok());
    let reason = "the file with the application's settings is damaged: start the application, which writes it again, or delete it";
    config.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, reason))
}

impl BrokerConfig {
    /// Returns the settings for a tool that opens the data directory of an application.
    ///
    /// They are the settings that the application last used, such as `store.max.bytes`, except that committed offsets, producer ids and
    /// transactional ids never expire, and that the broker neither writes to the replica nor restores it. Opening the directory with them does not replace the application's settings.
    ///
    /// # Errors
    ///
    /// [`Io`](crate::ErrorKind::Io) if the file `thalweg.settings` cannot be read.
    /// The application writes it again at its next start.
    pub fn for_tool(directory: impl AsRef<Path>) -> Result<Self> {
        let path = directory.as_ref().join(SETTINGS);
        let config = load_settings(&RealDisk::default(), &path).context("read", &path)?;
        Ok(config.into_tool_config())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edited_file_is_read_and_a_damaged_one_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            std::fs::write(dir.path().join(SETTINGS), text).map(|()| BrokerConfig::for_tool(dir.path())).unwrap()
        };
        assert_eq!(
            read("\u{feff}# a note\rSTORE.MAX.BYTES = 5\rof.a.later.release=1").unwrap().get_store_max_bytes(),
            Some(5)
        );
        for damaged in ["\0\0\0", "s\0t\0=\x001\0", "store.max.bytes=\"5\"", "store.max"] {
            assert!(read(damaged).unwrap_err().to_string().contains("start the application"), "{damaged:?}");
        }
    }
}
