//! Submission of many `fdatasync` operations with one io_uring system call.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::thread;

use io_uring::{IoUring, Probe, opcode, types};
use rustix::io::Errno;

/// An io_uring instance that is used only to sync files.
pub(in crate::sys) struct Ring {
    /// The io_uring instance. `Ring::sync` takes it out of this field while syncs run, and closes it if they cannot all
    /// be submitted. The next call then opens a new instance, and so never sees completions from the earlier call.
    ring: Option<IoUring>,
}

impl Ring {
    /// Maximum number of files that one `Ring::sync` call syncs.
    pub(in crate::sys) const ENTRIES: usize = 64;

    /// Number of kernel worker threads per submitting thread. The kernel's default is four per core. On two cores,
    /// syncing 64 files took 3.3 ms with those 8 workers and 2.7 ms with 16; 32 or 64 were no faster.
    const WORKERS: u32 = 16;

    /// Opens a ring and checks that it can execute a sync.
    ///
    /// # Errors
    ///
    /// Fails if io_uring is unavailable: the kernel is too old or was built without it, a seccomp filter or the sysctl
    /// `kernel.io_uring_disabled` forbids it, or a limit on descriptors or locked memory is reached.
    pub(in crate::sys) fn open() -> io::Result<Self> {
        let mut ring = Ring { ring: Some(open()?) };
        // Syncing a pipe flushes no device, so this check is cheap. `EINVAL`, which a plain `fdatasync` also returns
        // for a pipe, proves that a kernel worker attempted the sync.
        let pipe = File::from(OwnedFd::from(io::pipe()?.0));
        match ring.sync(&[&pipe]).pop().flatten() {
            Some(Err(error)) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => Ok(ring),
            Some(Err(error)) => Err(error),
            Some(Ok(())) | None => Err(io::Error::other("io_uring accepted an fdatasync but did not execute it")),
        }
    }

    /// Syncs up to [`ENTRIES`](Ring::ENTRIES) files, and blocks until the kernel has finished all of them. Returns one
    /// result per file, in order. `None` means that the sync did not run, so the caller may still perform it.
    pub(in crate::sys) fn sync(&mut self, files: &[&File]) -> Vec<Option<io::Result<()>>> {
        let mut results: Vec<_> = files.iter().map(|_| None).collect();
        if let Some(mut ring) = self.ring.take().or_else(|| open().ok()) {
            let queued = queue_fsyncs(&mut ring, files);
            if submit_and_reap_completions(&mut ring, queued, &mut results) {
                self.ring = Some(ring);
            }
        }
        results
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring").field("is_open", &self.ring.is_some()).finish()
    }
}

fn open() -> io::Result<IoUring> {
    let ring = IoUring::new(Ring::ENTRIES as u32)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    if !probe.is_supported(opcode::Fsync::CODE) {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "this kernel's io_uring does not support fsync"));
    }
    // All io_uring instances of the calling thread share one limit on kernel worker threads, so never lower that limit.
    // Kernels before 5.15 cannot set it, which only makes syncs slower.
    let mut limits = [0, 0]; // zeros query the limits: bounded workers (files), unbounded workers
    if ring.submitter().register_iowq_max_workers(&mut limits).is_ok() && limits[0] < Ring::WORKERS {
        let _ = ring.submitter().register_iowq_max_workers(&mut [Ring::WORKERS, 0]);
    }
    Ok(ring)
}

/// Queues an `fdatasync` for each file, tagged with the file's index. Returns how many fit into the submission queue.
fn queue_fsyncs(ring: &mut IoUring, files: &[&File]) -> usize {
    let mut submissions = ring.submission();
    for (index, file) in files.iter().enumerate() {
        let fd = types::Fd(file.as_raw_fd());
        let entry = opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build().user_data(index as u64);
        // SAFETY: an entry must stay valid until it completes. This one references no memory, only a descriptor and
        // flags. The descriptor stays open because the only caller, `Ring::sync`, borrows `files` until `submit_and_reap_completions` returns,
        // and `submit_and_reap_completions` waits for every entry that the kernel consumed. Unconsumed entries are never submitted, because
        // their ring is closed. If a panic occurs in between, the kernel holds its own references to the files that it
        // is syncing, and the ring is closed along with its completions.
        if unsafe { submissions.push(&entry) }.is_err() {
            return index;
        }
    }
    files.len()
}

/// Submits the queued entries and waits for their completions. Returns false if the kernel did not consume all of them,
/// in which case `ring` must not be reused. No sync is still running on return.
fn submit_and_reap_completions(ring: &mut IoUring, queued: usize, results: &mut [Option<io::Result<()>>]) -> bool {
    let (mut completed, mut submit_failed) = (0, false);
    loop {
        for completion in ring.completion() {
            completed += 1;
            if let Some(result) = results.get_mut(completion.user_data() as usize) {
                *result = completion_result(completion.result());
            }
        }
        let unsubmitted = ring.submission().len();
        if completed + unsubmitted == queued && (unsubmitted == 0 || submit_failed) {
            return unsubmitted == 0;
        }
        if submit_failed {
            #[allow(clippy::disallowed_methods, reason = "this waits for the kernel, not for a thread")]
            thread::yield_now(); // the kernel posts completions without a further system call
            continue;
        }
        match ring.submit_and_wait(queued - completed) {
            Ok(_) => {} // if only some were submitted, the next iteration submits the rest
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => submit_failed = true,
        }
    }
}

/// Converts a completion code into a result. Returns `None` if the sync did not run: it was interrupted, which the
/// standard library also retries, or cancelled, for example because the kernel could not start a worker thread.
///
/// Every other error is final, because it may be the only report of lost pages and a second sync would succeed. That
/// includes harmless-looking codes such as `EAGAIN` and `EOPNOTSUPP`, which the kernel passes through from the device.
fn completion_result(code: i32) -> Option<io::Result<()>> {
    const INTERRUPTED: i32 = -Errno::INTR.raw_os_error();
    const CANCELLED: i32 = -Errno::CANCELED.raw_os_error();
    match code {
        0.. => Some(Ok(())),
        INTERRUPTED | CANCELLED => None,
        _ => Some(Err(io::Error::from_raw_os_error(-code))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The other tests of io_uring skip if no ring opens.
    #[test]
    fn ring_opens_if_the_kernel_allows_io_uring() {
        let allowed = IoUring::new(64).and_then(|ring| ring.submitter().register_probe(&mut Probe::new()));
        assert_eq!(Ring::open().is_ok(), allowed.is_ok(), "{allowed:?}");
    }

    #[test]
    fn only_interrupted_or_cancelled_syncs_may_be_retried() {
        assert!(matches!(completion_result(0), Some(Ok(()))));
        for did_not_run in [Errno::INTR, Errno::CANCELED] {
            assert!(completion_result(-did_not_run.raw_os_error()).is_none());
        }
        for failed in [Errno::IO, Errno::NOSPC, Errno::DQUOT, Errno::INVAL, Errno::OPNOTSUPP, Errno::AGAIN, Errno::BADF]
        {
            let error = completion_result(-failed.raw_os_error()).and_then(Result::err);
            assert_eq!(error.and_then(|error| error.raw_os_error()), Some(failed.raw_os_error()));
        }
    }

    #[test]
    fn closed_io_uring_is_reopened_by_the_next_sync() {
        let Ok(mut ring) = Ring::open() else { return println!("skipped: no io_uring here") };
        let file = tempfile::tempfile().unwrap();
        ring.ring = None;
        assert!(matches!(ring.sync(&[&file, &file]).as_slice(), [Some(Ok(())), Some(Ok(()))]));
        assert!(ring.ring.is_some());
    }

    #[test]
    fn files_beyond_io_uring_capacity_are_reported_as_not_synced() {
        let Ok(mut ring) = Ring::open() else { return println!("skipped: no io_uring here") };
        let file = tempfile::tempfile().unwrap();
        let results = ring.sync(&vec![&file; Ring::ENTRIES + 3]);
        assert_eq!(results.iter().filter(|result| matches!(result, Some(Ok(())))).count(), Ring::ENTRIES);
        assert_eq!(results.iter().rev().take_while(|result| result.is_none()).count(), 3);
    }
}
