//! The credentials file. It stores the SCRAM keys derived from each password (RFC 5802), never the password itself:
//!
//! ```text
//! USER MECHANISM ITERATIONS SALT STORED-KEY SERVER-KEY
//! ```

use std::fs::File;
use std::io::{self, Write};
use std::num::NonZeroU32;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use ring::{digest, hmac, pbkdf2};
use uuid::Uuid;

use super::files::{self, AllowedFileReaders};
use crate::collections::SortedMap;
use crate::error::{Error, Result};
use crate::sync::OnceLock;

/// Kafka's default and minimum PBKDF2 iteration count.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("4096 is not zero");

/// The highest iteration count that Kafka clients accept.
const MAX_ITERATIONS: u32 = 16_384;

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server) enum ScramHash {
    Sha256,
    Sha512,
}

impl ScramHash {
    pub(super) const ALL: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];

    pub(super) fn mechanism(self) -> &'static str {
        self.mechanism_and_algorithms().0
    }

    pub(super) fn from_mechanism(name: &str) -> Option<Self> {
        ScramHash::ALL.into_iter().find(|hash| hash.mechanism() == name)
    }

    pub(super) fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.mechanism_and_algorithms().1, key), message).as_ref().to_vec()
    }

    pub(super) fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.mechanism_and_algorithms().1.digest_algorithm(), bytes).as_ref().to_vec()
    }

    fn digest_len(self) -> usize {
        self.mechanism_and_algorithms().1.digest_algorithm().output_len()
    }

    fn mechanism_and_algorithms(self) -> (&'static str, hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            ScramHash::Sha256 => ("SCRAM-SHA-256", hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            ScramHash::Sha512 => ("SCRAM-SHA-512", hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }
}

/// The SCRAM keys derived from a password.
#[derive(Clone)]
pub(super) struct Credential {
    pub(super) iterations: NonZeroU32,
    pub(super) salt: Vec<u8>,
    pub(super) stored_key: Vec<u8>,
    pub(super) server_key: Vec<u8>,
}

impl Credential {
    pub(super) fn derive(hash: ScramHash, password: &str, salt: &[u8], iterations: NonZeroU32) -> Self {
        let mut salted = vec![0; hash.digest_len()];
        pbkdf2::derive(hash.mechanism_and_algorithms().2, iterations, salt, password.as_bytes(), &mut salted);
        let stored_key = hash.digest(&hash.sign(&salted, b"Client Key"));
        Credential { iterations, salt: salt.to_vec(), stored_key, server_key: hash.sign(&salted, b"Server Key") }
    }
}

/// The credentials of each user in the file.
#[derive(Default)]
pub(in crate::server) struct Users(SortedMap<String, SortedMap<ScramHash, Credential>>);

impl Users {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let expected = || {
            "invalid line in the credentials file: expected a line as written by `thalweg users add` or set_password"
                .to_owned()
        };
        let mut users = Users::default();
        for (user, hash, credential) in
            files::read_lines(path, AllowedFileReaders::Owner, |line| parse_credential_line(line).ok_or_else(expected))?
        {
            users.0.entry(user).or_default().insert(hash, credential);
        }
        Ok(users)
    }

    /// Returns bytes that change whenever the user's password is set, or `None` for an unknown user.
    pub(in crate::server) fn password_fingerprint(&self, user: &str) -> Option<&[u8]> {
        Some(&self.0.get(user)?.values().next()?.stored_key)
    }

    /// Returns a user's credential. An unknown user gets a decoy that no password matches, so that clients cannot probe
    /// for user names.
    pub(super) fn credential(&self, user: &str, hash: ScramHash) -> Credential {
        static DECOY_SALT_SECRET: OnceLock<Uuid> = OnceLock::new();
        let salt = hash.sign(DECOY_SALT_SECRET.get_or_init(Uuid::new_v4).as_bytes(), user.as_bytes());
        let decoy =
            Credential { iterations: ITERATIONS, salt, stored_key: vec![0; hash.digest_len()], server_key: Vec::new() };
        self.0.get(user).and_then(|credentials| credentials.get(&hash)).unwrap_or(&decoy).clone()
    }

    /// Writes and syncs a temporary file in `dir`, and renames it over `path`. The caller must sync `dir` to make the
    /// rename durable.
    fn write(&self, path: &Path, dir: &Path) -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(dir)?; // accessible only to its owner
        #[cfg(unix)]
        if let Ok(former) = path.metadata() {
            // Keep the owner, so that the server can still read the file after root has changed it.
            std::os::unix::fs::fchown(&file, Some(std::os::unix::fs::MetadataExt::uid(&former)), None)?;
        }
        for (user, credentials) in &self.0 {
            for (hash, Credential { iterations, salt, stored_key, server_key }) in credentials {
                let keys = [salt, stored_key, server_key].map(|bytes| BASE64.encode(bytes)).join(" ");
                writeln!(file, "{user} {} {iterations} {keys}", hash.mechanism())?;
            }
        }
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    }
}

fn parse_credential_line(line: &str) -> Option<(String, ScramHash, Credential)> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [user, mechanism, iterations, salt, stored_key, server_key] = words[..] else { return None };
    let hash = ScramHash::from_mechanism(mechanism)?;
    let iterations = iterations.parse().ok().filter(|count| (ITERATIONS.get()..=MAX_ITERATIONS).contains(count))?;
    let key = |text| BASE64.decode(text).ok().filter(|key| key.len() == hash.digest_len());
    let credential = Credential {
        iterations: NonZeroU32::new(iterations)?,
        salt: BASE64.decode(salt).ok()?,
        stored_key: key(stored_key)?,
        server_key: key(server_key)?,
    };
    Some((user.to_owned(), hash, credential))
}

/// Adds a user to a [credentials file](crate::server::ServerConfig::credentials_file), or changes the user's password.
/// A missing file is created, accessible only to its owner. The change is durable when this returns, and a running
/// server applies it within three seconds.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let file = dir.path().join("users");
/// thalweg::server::set_password(&file, "alice", "correct horse")?;
/// assert!(thalweg::server::remove_user(&file, "alice")?);
/// # thalweg::Result::Ok(())
/// ```
///
/// # Errors
///
/// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) if the name is not 1 to 255 ASCII letters, digits and
/// `._-@+/`, if the password is not 1 to 1024 bytes without control characters, or if the file is readable by other
/// users or is not a credentials file. [`Io`](crate::ErrorKind::Io) if the file cannot be read or written.
pub fn set_password(file: impl AsRef<Path>, user: &str, password: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@+/".contains(&byte);
    if !(1..=255).contains(&user.len()) || !user.bytes().all(is_allowed) {
        return Err(Error::illegal_argument("a user name must consist of 1 to 255 ASCII letters, digits and ._-@+/"));
    }
    if user == super::ANONYMOUS {
        return Err(Error::illegal_argument(
            "the name ANONYMOUS is reserved for unauthenticated clients: choose another",
        ));
    }
    if !(1..=1024).contains(&password.len()) || password.contains(char::is_control) {
        return Err(Error::illegal_argument("a password must have 1 to 1024 bytes and no control characters"));
    }
    let derive = |hash: ScramHash| {
        (hash, Credential::derive(hash, password, &hash.digest(Uuid::new_v4().as_bytes()), ITERATIONS))
    };
    let set = |users: &mut Users| {
        users.0.insert(user.to_owned(), SortedMap::from_iter(ScramHash::ALL.map(derive)));
        true
    };
    update_credentials_file(file.as_ref(), set).map(drop)
}

/// Removes a user from a credentials file, and returns whether the user existed. The change is durable when this
/// returns. Within three seconds, a running server stops serving that user, even on open connections.
///
/// # Errors
///
/// The file-related errors of [`set_password`].
pub fn remove_user(file: impl AsRef<Path>, user: &str) -> Result<bool> {
    if file.as_ref().try_exists().is_ok_and(|exists| !exists) {
        return Ok(false);
    }
    update_credentials_file(file.as_ref(), |users| users.0.remove(user).is_some())
}

/// Returns the names of the users in a credentials file, sorted.
///
/// # Errors
///
/// An error if the file is missing, is malformed, or can be read by other users.
pub fn list_users(file: impl AsRef<Path>) -> Result<Vec<String>> {
    Ok(Users::read(file.as_ref())?.0.into_keys().collect())
}

/// Applies `update` to the users under a file lock, and rewrites the file if `update` returns `true`. The directory is
/// synced only on Unix.
fn update_credentials_file(path: &Path, update: impl FnOnce(&mut Users) -> bool) -> Result<bool> {
    let failed = |error| Error::io("write the credentials", path, error);
    let path = &path.canonicalize().or_else(|_| std::path::absolute(path)).map_err(failed)?; // write through a symlink
    let dir = path.parent().unwrap_or(path);
    let held_dir = cfg!(unix).then(|| File::open(dir)).transpose().map_err(failed)?;
    let _lock = lock(path).map_err(failed)?; // a concurrent change must not restore a removed user
    let mut users =
        Users::read(path).or_else(|error| if error.is_not_found() { Ok(Users::default()) } else { Err(error) })?;
    let has_changed = update(&mut users);
    if has_changed {
        users.write(path, dir).map_err(failed)?;
    }
    // Sync even without a change, because an earlier call may have renamed the file without syncing its name.
    held_dir.iter().try_for_each(File::sync_all).map_err(failed)?;
    Ok(has_changed)
}

/// Locks the credentials file itself, creating it if necessary. Only users who may open the file can therefore take the
/// lock.
#[cfg(unix)]
fn lock(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
    match File::options().write(true).create_new(true).mode(0o600).open(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    loop {
        let file = File::open(path)?;
        file.lock()?;
        // The previous lock holder may have replaced the file. In that case, lock the new one.
        if file.metadata()?.ino() == path.metadata()?.ino() {
            return Ok(file);
        }
    }
}

/// Locks a separate `.lock` file, because on this platform a locked file can be neither read nor replaced.
#[cfg(not(unix))]
fn lock(path: &Path) -> io::Result<File> {
    let file = File::create(format!("{}.lock", path.display()))?;
    file.lock().map(|()| file)
}
