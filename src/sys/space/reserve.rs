//! Disk space and inodes that are held back for use when the disk is full.

use std::io;
use std::path::Path;

use super::spare_files::SpareInodeFiles;
use crate::entries::RESERVE_FILE;
use crate::error::{Error, ErrorKind};
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::sys::disk::{Disk, DiskFile};

/// Bytes of the disk space reserve that are released at a time: several blocks, enough for a few offset commits and a
/// checkpoint.
const RELEASE_STEP_BYTES: u64 = 64 * 1024;

/// Size in bytes that the disk space reserve tries to reach later, if the disk was too full to allocate that much when
/// the broker opened. A smaller `store.reserve.bytes` takes precedence.
const UNDERSIZED_RESERVE_TARGET_BYTES: u64 = 1 << 20;

/// Disk space and inodes that are set aside for emergencies. Deleting records and topics, committing offsets and
/// closing cleanly must work even if the disk is full. When such an operation fails for lack of space, part of the
/// reserved space is released and the operation is retried. The space is reserved again before ordinary writes may
/// continue.
///
/// The system reports the same error for a lack of space and a lack of inodes, so each release frees some of both.
///
/// The reserved space has two parts. The base has the fixed size `store.reserve.bytes`. The workspace lets job queues
/// be drained on a full disk, and grows and shrinks with the largest queue.
#[derive(Debug, Default)]
pub(crate) struct DiskSpaceReserve {
    resources: Mutex<ReservedResources>,
    /// Whether some of the reserved disk space may have been released and must be allocated again. Any thread that
    /// finds the disk full sets this flag. It is cleared while `resources` is locked. A stale value costs one more
    /// failed write.
    is_depleted: AtomicBool,
    /// Whether a write has found the disk full, and the reserved disk space has not been fully allocated again since.
    /// Reading a stale value only delays the reclaiming of disk space by one write.
    is_disk_full: AtomicBool,
    /// The number of attempts to take back released space or inodes. It is incremented after each attempt, while
    /// `resources` is locked.
    reacquire_attempt_count: AtomicU64,
}

/// The space and inodes that are currently reserved.
#[derive(Debug, Default)]
struct ReservedResources {
    space: Option<ReserveFile>,
    inodes: Option<SpareInodeFiles>,
    /// The number of live [`ExclusiveRetry`] guards. While it is nonzero, no thread may take back what was released.
    exclusive_retries: usize,
}

#[derive(Debug)]
struct ReserveFile {
    file: Arc<dyn DiskFile>,
    /// The number of bytes of the configured `store.reserve.bytes` that could actually be allocated on the disk.
    base_bytes: u64,
    /// The size that `base_bytes` is raised to once the disk has space, if it is currently smaller.
    base_target_bytes: u64,
    disk_workspace_bytes: u64,
    /// Current length of the reserve file in bytes.
    len: u64,
}

/// How much of the reserved disk space an operation may release for its own use when the disk is full. The reserved
/// space consists of a base of `store.reserve.bytes` and a workspace for job queues. Each variant leaves some space for
/// the variants listed before it, whose operations free disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskReserveAllowance {
    All,
    /// The operation may use all reserved disk space except for half of `store.reserve.bytes`.
    Half,
    /// For copying a job that is already in a queue. The operation may use all reserved disk space except for half of
    /// `store.reserve.bytes` and a quarter of the space reserved for job queues.
    Move,
    /// For appending new jobs to a queue. The operation may use a quarter of the disk space reserved for job queues.
    Push,
    /// For appending tombstones. The operation may use a quarter of `store.reserve.bytes`, and leaves the rest to their compaction.
    Tombstones,
}

impl DiskSpaceReserve {
    /// Reserves up to `bytes` of disk space in `dir` by preallocating a file, and reserves a few inodes. After an
    /// error, less or nothing is reserved, because that should not prevent the broker from opening. If the file already
    /// exists and is longer than `bytes`, the excess stays reserved for draining job queues.
    pub(crate) fn open(disk: &Arc<dyn Disk>, dir: &Path, bytes: u64) -> Self {
        if bytes == 0 {
            let _ = disk.remove_file(&dir.join(RESERVE_FILE)); // usually absent
            SpareInodeFiles::remove(&**disk, dir);
            return DiskSpaceReserve::default();
        }
        let space = ReserveFile::open(&**disk, dir, bytes).ok().flatten();
        let is_disk_full = AtomicBool::new(space.as_ref().is_some_and(|file| file.base_bytes < file.base_target_bytes));
        let mut inodes = SpareInodeFiles::open(disk, dir);
        inodes.reacquire();
        let held = Mutex::new(ReservedResources { space, inodes: Some(inodes), exclusive_retries: 0 });
        DiskSpaceReserve { resources: held, is_disk_full, ..DiskSpaceReserve::default() }
    }

    /// Runs `work`. Whenever it fails for lack of space, releases part of the disk space reserve and retries, until the
    /// reserve is used up.
    pub(crate) fn retry_releasing_space<T>(&self, work: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        self.retry_within_allowance(DiskReserveAllowance::All, work, |error| *error.kind() == ErrorKind::StorageFull)
    }

    /// Like [`retry_releasing_space`](DiskSpaceReserve::retry_releasing_space), for work that returns an `io::Result`.
    pub(crate) fn retry_io_releasing_space<T>(&self, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.retry_within_allowance(DiskReserveAllowance::All, work, is_disk_full_error)
    }

    /// Shortens `file` to `len` bytes, with reserved space if necessary. The file system zeroes the rest of the last block, for which
    /// it needs a new block if a copy of the file shares that one.
    pub(crate) fn truncate(&self, file: &dyn DiskFile, len: u64) -> io::Result<()> {
        self.retry_io_releasing_space(|| file.set_len(len))
    }

    /// Like [`retry_releasing_space`](DiskSpaceReserve::retry_releasing_space), but leaves half of
    /// `store.reserve.bytes` reserved for other operations. Use it for work that could otherwise consume all reserved
    /// disk space.
    pub(crate) fn retry_releasing_up_to_half<T, E>(
        &self,
        work: impl FnMut() -> Result<T, E>,
        is_out_of_space: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        self.retry_within_allowance(DiskReserveAllowance::Half, work, is_out_of_space)
    }

    /// Like [`retry_releasing_up_to_half`](DiskSpaceReserve::retry_releasing_up_to_half), for work that returns an `io::Result`.
    pub(crate) fn retry_io_releasing_up_to_half<T>(&self, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.retry_within_allowance(DiskReserveAllowance::Half, work, is_disk_full_error)
    }

    /// Runs `work`, which copies a queued job that is already on the disk. On a full disk, `work` may use most of the
    /// disk space that is reserved for queues.
    pub(crate) fn run_job_move_with_workspace<T, E>(
        &self,
        work: impl FnMut() -> Result<T, E>,
        is_out_of_space: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        self.retry_within_allowance(DiskReserveAllowance::Move, work, is_out_of_space)
    }

    /// Runs `work`, which appends new jobs to a queue. If the disk is full, releases up to a quarter of the disk space
    /// that is reserved for job queues, and retries.
    ///
    /// The first append that finds the disk full therefore still succeeds. It also sets `is_disk_full`, which tells the
    /// next append to reclaim disk space first.
    pub(crate) fn run_job_append_with_workspace<T>(&self, work: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        self.retry_within_allowance(DiskReserveAllowance::Push, work, |error| *error.kind() == ErrorKind::StorageFull)
    }

    /// Runs `work`, which appends tombstones. If the disk is full, releases up to a quarter of `store.reserve.bytes`, and retries.
    pub(crate) fn run_tombstone_append<T>(&self, work: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let is_out_of_space = |error: &Error| *error.kind() == ErrorKind::StorageFull;
        self.retry_within_allowance(DiskReserveAllowance::Tombstones, work, is_out_of_space)
    }

    fn retry_within_allowance<T, E>(
        &self,
        allowance: DiskReserveAllowance,
        mut work: impl FnMut() -> Result<T, E>,
        is_out_of_space: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        let (attempts, mut exclusive_retry) = (self.reacquire_attempt_count.load(Ordering::Acquire), None);
        loop {
            let outcome = work();
            if !outcome.as_ref().is_err_and(&is_out_of_space) {
                return outcome;
            }
            let has_released = self.release_some_space(allowance); // waits for an attempt that is not counted yet
            // Another thread that allocates the reserve again can briefly take all free space, and takes back each released
            // step. Work that needs several steps would then retry forever.
            let was_disturbed =
                exclusive_retry.is_none() && self.reacquire_attempt_count.load(Ordering::Acquire) != attempts;
            if was_disturbed {
                exclusive_retry = Some(ExclusiveRetry::begin(self));
            }
            if !has_released && !was_disturbed {
                return outcome;
            }
        }
    }

    /// Releases one more portion of the disk space reserve. Returns false if `allowance` allows no more.
    fn release_some_space(&self, allowance: DiskReserveAllowance) -> bool {
        let mut held = self.resources.lock();
        let inodes = held.inodes.as_mut().filter(|_| allowance != DiskReserveAllowance::Push);
        let released_inode =
            inodes.is_some_and(|files| files.release_one_inode(allowance != DiskReserveAllowance::All));
        let released_space = held.space.as_mut().is_some_and(|file| file.release_some_space(allowance));
        self.mark_depleted();
        released_inode || released_space
    }

    /// Returns whether a write of `bytes` that is not essential may use the reserve. Such writes get a quarter of it together.
    pub(crate) fn can_spare(&self, bytes: u64) -> bool {
        if !self.is_depleted.load(Ordering::Relaxed) {
            return true;
        }
        let held = self.resources.lock();
        held.space.as_ref().is_none_or(|file| file.target_len() / 4 * 3 + bytes <= file.len)
    }

    /// Records that a write has found the disk full.
    pub(crate) fn mark_depleted(&self) {
        self.is_depleted.store(true, Ordering::Relaxed);
        self.is_disk_full.store(true, Ordering::Relaxed);
    }

    /// Returns whether a write has found the disk full, and the disk space reserve has not been fully restored since.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// Allocates the reserved disk space again if some of it was released, so that ordinary writes cannot consume it.
    ///
    /// # Errors
    ///
    /// Fails if the allocation fails, which means that there is no space for ordinary writes either.
    pub(crate) fn restore_if_depleted(&self) -> io::Result<()> {
        if self.is_depleted.load(Ordering::Relaxed) { self.reacquire() } else { Ok(()) }
    }

    /// Like [`restore_if_depleted`](DiskSpaceReserve::restore_if_depleted), but runs even if `is_depleted` is not set,
    /// so that missing spare inodes are reserved again too. Only callers that create files need that, because writing
    /// to an existing file needs no free inode.
    #[cold]
    pub(crate) fn reacquire(&self) -> io::Result<()> {
        self.reacquire_locked(&mut self.resources.lock())
    }

    /// Like [`reacquire`](DiskSpaceReserve::reacquire), but leaves alone what was released for an operation that is being retried.
    pub(crate) fn reacquire_unless_depleted(&self) {
        if !self.is_depleted.load(Ordering::Relaxed) {
            let _ = self.reacquire(); // the caller's own write reports a full disk
        }
    }

    fn reacquire_locked(&self, held: &mut ReservedResources) -> io::Result<()> {
        if held.exclusive_retries == 0 && held.inodes.as_mut().is_some_and(SpareInodeFiles::reacquire) {
            self.reacquire_attempt_count.fetch_add(1, Ordering::AcqRel);
        }
        if let Some(file) = held.space.as_mut().filter(|file| !file.is_fully_allocated()) {
            if 0 < held.exclusive_retries {
                return if file.len < file.target_len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) };
            }
            let taken = file.reacquire();
            self.reacquire_attempt_count.fetch_add(1, Ordering::AcqRel);
            taken?;
        }
        self.is_depleted.store(false, Ordering::Relaxed);
        self.is_disk_full.store(held.space.as_ref().is_some_and(|file| !file.is_fully_allocated()), Ordering::Relaxed);
        Ok(())
    }

    /// Allocates as much of the released reserve space again as the disk has free. This keeps other programs from
    /// taking disk space that the broker has just freed.
    pub(crate) fn reacquire_available_space(&self) {
        let mut held = self.resources.lock();
        if self.reacquire_locked(&mut held).is_err()
            && held.exclusive_retries == 0
            && let Some(file) = &mut held.space
        {
            while file.len < file.target_len()
                && file.grow_to(file.target_len().min(file.len + RELEASE_STEP_BYTES)).is_ok()
            {}
            self.reacquire_attempt_count.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Raises the disk space that is reserved for draining queues and for compaction to `bytes`. If the disk has no space for that,
    /// sets `is_depleted`, so that the allocation is retried before the next ordinary write.
    pub(crate) fn grow_disk_workspace(&self, bytes: u64) {
        let mut held = self.resources.lock();
        let Some(file) = held.space.as_mut().filter(|file| file.disk_workspace_bytes < bytes) else { return };
        (file.base_bytes, file.disk_workspace_bytes) = (file.base_bytes.max(file.base_target_bytes), bytes);
        if self.reacquire_locked(&mut held).is_err() {
            self.mark_depleted();
        }
    }

    /// Lowers the disk space that is reserved for draining queues to `bytes`.
    pub(crate) fn shrink_disk_workspace(&self, bytes: u64) {
        let mut held = self.resources.lock();
        let Some(file) = held.space.as_mut().filter(|file| bytes < file.disk_workspace_bytes) else { return };
        let left = file.len.min(file.base_bytes + bytes);
        if left == file.len || file.file.set_len(left).is_ok() {
            (file.disk_workspace_bytes, file.len) = (bytes, left);
        }
    }
}

/// Keeps other threads from taking back the released space and inodes until it is dropped.
struct ExclusiveRetry<'a>(&'a DiskSpaceReserve);

impl<'a> ExclusiveRetry<'a> {
    fn begin(reserve: &'a DiskSpaceReserve) -> Self {
        reserve.resources.lock().exclusive_retries += 1;
        ExclusiveRetry(reserve)
    }
}

impl Drop for ExclusiveRetry<'_> {
    fn drop(&mut self) {
        self.0.resources.lock().exclusive_retries -= 1;
    }
}

impl ReserveFile {
    /// Opens or creates the file that holds the disk space reserve. Returns `None` if the file system cannot
    /// preallocate space.
    fn open(disk: &dyn Disk, dir: &Path, bytes: u64) -> io::Result<Option<Self>> {
        let path = dir.join(RESERVE_FILE);
        let file = crate::sys::open_in_place(disk, &path).or_else(|error| {
            if error.kind() == io::ErrorKind::PermissionDenied {
                let _ = disk.remove_file(&path); // owned by the directory's previous user
            }
            crate::sys::create_file(disk, &path)
        })?;
        let len = file.len()?;
        let (base, base_target_bytes) = (len.min(bytes), bytes.min(UNDERSIZED_RESERVE_TARGET_BYTES));
        let mut reserve =
            ReserveFile { file, base_bytes: base, base_target_bytes, disk_workspace_bytes: len - base, len };
        let mut target = bytes;
        while reserve.base_bytes < target {
            match reserve.grow_to(target) {
                Ok(true) => reserve.base_bytes = target,
                Ok(false) => return Ok(None),
                Err(_) => target /= 2,
            }
        }
        Ok(Some(reserve))
    }

    fn target_len(&self) -> u64 {
        self.base_bytes + self.disk_workspace_bytes
    }

    fn is_fully_allocated(&self) -> bool {
        self.target_len() <= self.len && self.base_target_bytes <= self.base_bytes
    }

    fn release_some_space(&mut self, allowance: DiskReserveAllowance) -> bool {
        let kept = match allowance {
            DiskReserveAllowance::All => 0,
            DiskReserveAllowance::Half => self.base_bytes / 2,
            DiskReserveAllowance::Move => self.base_bytes / 2 + self.disk_workspace_bytes / 4,
            DiskReserveAllowance::Push => self.target_len() - self.disk_workspace_bytes / 4,
            DiskReserveAllowance::Tombstones => self.target_len() - self.base_bytes / 4,
        };
        let len = self.len.saturating_sub(RELEASE_STEP_BYTES);
        if self.len <= kept || self.file.set_len(len).is_err() {
            return false;
        }
        self.len = len;
        true
    }

    fn reacquire(&mut self) -> io::Result<()> {
        if self.len < self.target_len() {
            self.grow_to(self.target_len())?;
        }
        if self.base_bytes < self.base_target_bytes
            && self.grow_to(self.base_target_bytes + self.disk_workspace_bytes).is_ok()
        {
            self.base_bytes = self.base_target_bytes;
        }
        Ok(())
    }

    /// Preallocates the reserve file up to `len` bytes. Returns false if the file system cannot preallocate space.
    fn grow_to(&mut self, len: u64) -> io::Result<bool> {
        let is_supported = self.file.reserve(len).inspect_err(|_| {
            let _ = self.file.set_len(self.len); // undo a partial allocation
        })?;
        self.len = len;
        Ok(is_supported)
    }
}

/// Returns whether `error` means that the disk is out of space or inodes, or that a quota is exceeded.
pub(crate) fn is_disk_full_error(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search_size::skip;
    use crate::sys::{Faults, FaultyDisk, OpenMode};

    const RESERVE_LEN: u64 = 4 * RELEASE_STEP_BYTES;

    struct ReserveFixture {
        dir: tempfile::TempDir,
        disk: Arc<dyn Disk>,
        faults: Arc<Faults>,
    }

    impl ReserveFixture {
        fn new() -> Self {
            let disk = FaultyDisk::default();
            let faults = disk.faults();
            ReserveFixture { dir: tempfile::tempdir().unwrap(), disk: Arc::new(disk), faults }
        }

        fn open(&self, bytes: u64) -> DiskSpaceReserve {
            DiskSpaceReserve::open(&self.disk, self.dir.path(), bytes)
        }

        fn len(&self) -> u64 {
            std::fs::metadata(self.dir.path().join(RESERVE_FILE)).unwrap().len()
        }

        fn files(&self) -> usize {
            self.disk.names(self.dir.path()).unwrap().iter().filter(|name| name.starts_with(RESERVE_FILE)).count()
        }
    }

    /// Returns an operation that fails `failures` times with `StorageFull` and then succeeds.
    fn failing(mut failures: usize) -> impl FnMut() -> io::Result<u8> {
        move || {
            let succeeds = failures == 0;
            failures = failures.saturating_sub(1);
            if succeeds { Ok(7) } else { Err(io::ErrorKind::StorageFull.into()) }
        }
    }

    #[test]
    fn reserved_disk_space_is_released_in_steps() {
        let fixture = ReserveFixture::new();
        let reserve = fixture.open(RESERVE_LEN);
        if fixture.len() == 0 {
            return skip("this file system cannot preallocate");
        }
        let files = fixture.files();
        assert_eq!(reserve.retry_io_releasing_space(failing(2)).unwrap(), 7);
        assert_eq!((fixture.len(), fixture.files()), (RESERVE_LEN - 2 * RELEASE_STEP_BYTES, files - 2));
        reserve.restore_if_depleted().unwrap();
        assert_eq!((fixture.len(), fixture.files()), (RESERVE_LEN, files));
    }

    #[test]
    fn reserved_disk_space_is_released_only_for_disk_full_errors() {
        let fixture = ReserveFixture::new();
        let reserve = fixture.open(RESERVE_LEN);
        if fixture.len() == 0 {
            return skip("this file system cannot preallocate");
        }
        let full = reserve
            .retry_io_releasing_space(|| -> io::Result<()> { Err(io::ErrorKind::QuotaExceeded.into()) })
            .unwrap_err();
        assert_eq!((full.kind(), fixture.len(), fixture.files()), (io::ErrorKind::QuotaExceeded, 0, 1));
        reserve.restore_if_depleted().unwrap();
        reserve.retry_io_releasing_space(|| -> io::Result<()> { Err(io::ErrorKind::Other.into()) }).unwrap_err();
        assert_eq!(fixture.len(), RESERVE_LEN);
    }

    #[test]
    fn operation_can_be_limited_to_half_of_reserved_disk_space() {
        let fixture = ReserveFixture::new();
        let reserve = fixture.open(RESERVE_LEN);
        if cfg!(any(not(target_os = "linux"), thalweg_portable)) {
            return skip("this platform does not preallocate");
        }
        let files = fixture.files() - 1;
        reserve.retry_io_releasing_up_to_half(failing(usize::MAX)).unwrap_err();
        assert_eq!(
            (fixture.len() / RELEASE_STEP_BYTES, fixture.files() - 1),
            (RESERVE_LEN / RELEASE_STEP_BYTES / 2, files / 2)
        );
        assert_eq!(
            reserve.retry_io_releasing_space(failing(2)).unwrap(),
            7,
            "the other half should still be available"
        );
    }

    /// Restores the reserve during each attempt, as a producer does whose sends the full disk refuses.
    fn write_while_reserve_is_restored(
        fixture: &ReserveFixture,
        reserve: &DiskSpaceReserve,
        bytes: u64,
    ) -> io::Result<()> {
        let mut attempts = 0;
        reserve.retry_io_releasing_space(|| {
            attempts += 1;
            assert!(attempts < 100, "the retries must end");
            let _ = reserve.restore_if_depleted();
            if bytes <= RESERVE_LEN - fixture.len() { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
        })
    }

    #[test]
    fn large_write_gets_its_space_although_other_threads_restore_the_reserve() {
        let fixture = ReserveFixture::new();
        let reserve = fixture.open(RESERVE_LEN);
        if fixture.len() == 0 {
            return skip("this file system cannot preallocate");
        }
        let files = fixture.files();
        write_while_reserve_is_restored(&fixture, &reserve, RESERVE_LEN).unwrap();
        write_while_reserve_is_restored(&fixture, &reserve, RESERVE_LEN + 1).unwrap_err();
        reserve.restore_if_depleted().unwrap();
        assert_eq!((fixture.len(), fixture.files()), (RESERVE_LEN, files));
    }

    #[test]
    fn reserving_space_again_fails_while_disk_is_full() {
        let fixture = ReserveFixture::new();
        let reserve = fixture.open(RESERVE_LEN);
        if fixture.len() == 0 {
            return skip("this file system cannot preallocate");
        }
        assert!(reserve.release_some_space(DiskReserveAllowance::All));
        for kind in [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded] {
            *fixture.faults.next_preallocate_error.lock() = Some(kind);
            assert_eq!(reserve.restore_if_depleted().unwrap_err().kind(), kind);
            assert_eq!(fixture.len(), RESERVE_LEN - RELEASE_STEP_BYTES);
        }
        reserve.restore_if_depleted().unwrap();
        // If the disk had less space on open, the smaller reserve counts as complete.
        *fixture.faults.next_preallocate_error.lock() = Some(io::ErrorKind::StorageFull);
        let reserve = fixture.open(2 * RESERVE_LEN);
        reserve.restore_if_depleted().unwrap();
        assert!(reserve.release_some_space(DiskReserveAllowance::All));
    }

    #[test]
    fn lack_of_inodes_does_not_block_writes_to_existing_files() {
        let fixture = ReserveFixture::new();
        let reserve = fixture.open(RESERVE_LEN);
        let files = fixture.files();
        *fixture.faults.inodes_left.lock() = Some(0);
        let make = |name| fixture.disk.open(&fixture.dir.path().join(name), OpenMode::Create).map(drop);
        make("refused").unwrap_err();
        reserve.retry_io_releasing_space(|| make("made")).unwrap();
        reserve.restore_if_depleted().unwrap();
        assert_eq!(fixture.files(), files - 1);
        *fixture.faults.inodes_left.lock() = Some(5);
        reserve.reacquire().unwrap();
        assert_eq!((fixture.files(), *fixture.faults.inodes_left.lock()), (files, Some(4)));
    }

    #[test]
    fn setting_disk_space_reserve_to_zero_removes_its_files() {
        let fixture = ReserveFixture::new();
        drop(fixture.open(RESERVE_LEN));
        let reserve = fixture.open(0);
        reserve.restore_if_depleted().unwrap();
        assert!(!reserve.release_some_space(DiskReserveAllowance::All));
        assert_eq!(fixture.files(), 0);
    }
}
