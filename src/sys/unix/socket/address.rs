//! Socket addresses for directories whose paths are too long for `sockaddr_un`.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use uuid::Uuid;

/// The flags for opening a directory in which a socket is looked up.
pub(super) const DIRECTORY_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Calls `use_address` with a short path for the entry `name` of `directory`, which was opened at `path`.
pub(super) fn with_address<T>(
    directory: &File,
    path: &Path,
    name: &str,
    use_address: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let through_descriptor = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    if cfg!(target_os = "linux") && through_descriptor.is_dir() {
        use_address(&through_descriptor.join(name))
    } else {
        with_address_from_path(path, name, use_address)
    }
}

/// Uses the path itself if it fits, and a temporary symbolic link to the directory otherwise.
fn with_address_from_path<T>(
    path: &Path,
    name: &str,
    use_address: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    if SocketAddr::from_pathname(path.join(name)).is_ok() {
        return use_address(&path.join(name));
    }
    #[allow(clippy::disallowed_methods, reason = "the name must differ between runs")]
    let link = Path::new("/tmp").join(Uuid::new_v4().simple().to_string()); // `TMPDIR` can itself be too long
    std::os::unix::fs::symlink(path, &link)?;
    let result = use_address(&link.join(name));
    let _ = fs::remove_file(&link);
    result
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn long_path_is_reached_through_a_temporary_link() {
        let dir = tempfile::tempdir().unwrap();
        let long = dir.path().join("x".repeat(200));
        fs::create_dir(&long).unwrap();
        assert!(UnixListener::bind(long.join("s")).is_err());
        let _listener = with_address_from_path(&long, "s", |address| UnixListener::bind(address)).unwrap();
        let connect = |address: &Path| UnixStream::connect(address).map(|_| address.to_owned());
        let address = with_address_from_path(&long, "s", connect).unwrap();
        assert!(long.join("s").exists() && !address.exists());
    }
}
