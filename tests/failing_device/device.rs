//! A block device with an ext4 file system, which a test can make fail. It requires root.
//!
//! It is a loop device on top of another one, which becomes read-only and loses almost all of its capacity. The kernel then returns an
//! I/O error for every access that the page cache cannot serve, as it does for an unplugged disk. The upper device keeps its capacity,
//! because ext4 takes an uncached block beyond the end for a lack of memory, and then retries a sync for ever.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tempfile::TempDir;

/// The capacity of the device in bytes.
const LEN: u64 = 24 << 20;

/// The capacity of the failed device. A copy of the full image is kept for `heal`.
const LEN_FAILED: u64 = 4096;

/// A mounted loop device, unmounted on drop.
pub(crate) struct Device {
    /// Allows one device at a time. A process spawned by another test briefly inherits the files that are open here.
    _guard: MutexGuard<'static, ()>,
    dir: TempDir,
    /// Whether ext4 has a journal. With one, it rejects all changes after a journal write has failed. Without one, it
    /// continues as if the failed writes had reached the disk.
    has_journal: bool,
}

impl Device {
    /// Creates and mounts a device, or returns the reason why that is not possible here.
    pub(crate) fn mount(has_journal: bool) -> Result<Self, String> {
        static DEVICE_LOCK: Mutex<()> = Mutex::new(());
        let guard = DEVICE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let device = Device { _guard: guard, dir: tempfile::tempdir().unwrap(), has_journal };
        let memory = device.dir.path().join("memory");
        for dir in [&memory, &device.root()] {
            fs::create_dir(dir).unwrap();
        }
        run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"]).arg(memory))?;
        File::create(device.image()).unwrap().set_len(LEN).unwrap();
        let journal = if has_journal { "has_journal" } else { "^has_journal" };
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-O", journal]).arg(device.image()))?;
        device.mount_again()?;
        Ok(device)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.root().join("data")
    }

    /// Makes all reads and writes fail. Data that has not been written back yet is lost.
    pub(crate) fn fail(&self) {
        if !self.has_journal {
            run(Command::new("sync").arg("-f").arg(self.root())).unwrap(); // otherwise e2fsck could not repair it
        }
        fs::copy(self.image(), self.saved_image()).unwrap();
        self.set_read_only(true).unwrap(); // a write beyond the end would report a full disk
        self.set_capacity(LEN_FAILED);
    }

    /// Restores the device to its state at the time of the failure.
    pub(crate) fn heal(&self) {
        let mut image = File::options().write(true).open(self.image()).unwrap();
        io::copy(&mut File::open(self.saved_image()).unwrap(), &mut image).unwrap();
        self.set_capacity(LEN);
        self.set_read_only(false).unwrap();
    }

    /// Exhausts the backing storage, like an overcommitted thin-provisioned device. Until [`refill`](Device::refill),
    /// only blocks that were written before can be written.
    pub(crate) fn exhaust_backing_storage(&self) {
        let mut file = File::create(self.saved_image()).unwrap();
        for step in [1 << 16, 4096] {
            while file.write_all(&vec![1; step]).is_ok() {}
        }
    }

    pub(crate) fn refill(&self) {
        fs::remove_file(self.saved_image()).unwrap();
    }

    fn set_capacity(&self, bytes: u64) {
        File::options().write(true).open(self.image()).unwrap().set_len(bytes).unwrap();
        run(Command::new("losetup").args(["-c", &self.lower_device().unwrap()])).unwrap();
    }

    fn set_read_only(&self, is_read_only: bool) -> Result<(), String> {
        let flag = if is_read_only { "--setro" } else { "--setrw" };
        run(Command::new("blockdev").args([flag, &self.lower_device()?])).map(drop)
    }

    fn lower_device(&self) -> Result<String, String> {
        run(Command::new("losetup").args(["-n", "-O", "NAME", "-j"]).arg(self.image()))
    }

    /// Remounts the file system, which drops its page cache as a reboot would.
    pub(crate) fn remount(&self) {
        run(Command::new("umount").arg(self.root())).unwrap();
        if !self.has_journal {
            let _ = run(Command::new("e2fsck").arg("-fy").arg(self.image())); // exits with an error if it repaired something
        }
        self.mount_again().unwrap();
    }

    fn mount_again(&self) -> Result<(), String> {
        let lower = run(Command::new("losetup").args(["--find", "--show"]).arg(self.image()))?;
        let upper = run(Command::new("losetup").args(["--find", "--show", "--direct-io=on", &lower]));
        let mounted = upper.clone().and_then(|upper| run(Command::new("mount").arg(upper).arg(self.root())));
        // The kernel detaches each device when its last user is gone.
        run(Command::new("losetup").arg("--detach").args(upper).arg(lower))?;
        mounted.map(drop)
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("memory/image")
    }

    fn saved_image(&self) -> PathBuf {
        self.dir.path().join("memory/kept")
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        let _ = self.set_read_only(false); // the flag would apply to the next user of the loop device
        let umount = |lazily: &[&str], mount_point: &Path| run(Command::new("umount").args(lazily).arg(mount_point));
        for mount_point in [self.root(), self.dir.path().join("memory")] {
            let _ = umount(&[], &mount_point).or_else(|_| umount(&["-l"], &mount_point)); // a failed test may still have files open
        }
    }
}

/// Runs `command`, and returns the first line of its output or of its error.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).lines().next().unwrap_or_default().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
