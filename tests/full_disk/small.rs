//! Small file systems that are mounted for a test. Mounting requires root.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

/// The file systems under test. Each reports a full disk in its own way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileSystem {
    Tmpfs,
    Ext4,
    Xfs,
    /// An ext4 that runs out of inodes long before it runs out of space.
    FewInodes,
}

/// A small mounted file system, unmounted on drop.
pub(crate) struct SmallFileSystem {
    dir: TempDir,
    kind: FileSystem,
}

impl SmallFileSystem {
    /// Creates and mounts a file system, or returns the reason why that is not possible here.
    pub(crate) fn mount(kind: FileSystem) -> Result<Self, String> {
        let small = SmallFileSystem { dir: tempfile::tempdir().unwrap(), kind };
        small.create_and_mount().map(|()| small)
    }

    /// Creates the image on a tmpfs, which makes syncs faster, and mounts it.
    fn create_and_mount(&self) -> Result<(), String> {
        let (make, bytes) = match self.kind {
            FileSystem::Tmpfs => (&[][..], 24 << 20),
            FileSystem::Ext4 => (&["mkfs.ext4", "-q", "-F", "-m", "0"][..], 24 << 20),
            FileSystem::FewInodes => (&["mkfs.ext4", "-q", "-F", "-m", "0", "-N", "512"][..], 24 << 20),
            FileSystem::Xfs => (&["mkfs.xfs", "-q"][..], 300 << 20), // the minimum size of XFS
        };
        let in_memory = self.dir.path().join("memory");
        fs::create_dir(&in_memory).map_err(|error| error.to_string())?;
        let size = format!("size={}", bytes + (1 << 20));
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&in_memory))?;
        let Some((program, arguments)) = make.split_first() else { return Ok(()) };
        let (image, root) = (in_memory.join("image"), self.root());
        File::create(&image).and_then(|file| file.set_len(bytes)).map_err(|error| error.to_string())?;
        run(Command::new(program).args(arguments).arg(&image))?;
        fs::create_dir(&root).map_err(|error| error.to_string())?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&root))
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join(if self.kind == FileSystem::Tmpfs { "memory" } else { "root" })
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.root().join("data")
    }

    /// Allocates all free space except about `bytes`, without writing it.
    pub(crate) fn fill_except(&self, bytes: u64) {
        let ballast = File::options().create(true).append(true).open(self.ballast()).unwrap();
        for step in [16 << 20, 1 << 20, 1 << 16] {
            while self.reserve(ballast.metadata().unwrap().len(), step).is_ok() {}
        }
        ballast.set_len(ballast.metadata().unwrap().len() - bytes).unwrap();
        ballast.sync_all().unwrap();
    }

    fn reserve(&self, from: u64, bytes: u64) -> Result<(), String> {
        run(Command::new("fallocate").args(["-o", &from.to_string(), "-l", &bytes.to_string()]).arg(self.ballast()))
    }

    /// Creates files until no inode is left.
    pub(crate) fn exhaust_inodes(&self) {
        let make = |number: i32| File::create(self.root().join(format!("file{number}")));
        while (0..).map(make).all(|made| made.is_ok()) {}
    }

    /// Fills the remaining space to the last byte, by extending an existing file.
    pub(crate) fn fill_completely(&self) {
        for step in [4096, 512, 1] {
            fill(&self.ballast(), step);
        }
    }

    /// Frees the space that the other methods have filled.
    pub(crate) fn remove_ballast(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.root().join("ballast")
    }
}

/// Appends to a file until a write fails.
fn fill(path: &Path, step: usize) {
    let mut file = File::options().append(true).create(true).open(path).unwrap();
    while file.write_all(&vec![1; step]).and_then(|()| sync_small_write(&file, step)).is_ok() {}
}

/// Syncs after single-byte writes, because some file systems accept them and run out of space only on writeback.
fn sync_small_write(file: &File, step: usize) -> io::Result<()> {
    if step > 1 { Ok(()) } else { file.sync_all() }
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.stdout(Stdio::null()).output();
    let output = output.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default().to_owned())
    }
}

impl Drop for SmallFileSystem {
    fn drop(&mut self) {
        for mount_point in ["root", "memory"] {
            let umount =
                |lazily: &[&str]| run(Command::new("umount").args(lazily).arg(self.dir.path().join(mount_point)));
            let _ = umount(&[]).or_else(|_| umount(&["-l"])); // a failed test may still have files open
        }
    }
}
