//! The operations that close or crash the broker and reopen its directory.

use thalweg::{Durability, Offset};

use super::directory::{self, Files};
use super::loss::Checkpoint;
use super::op::{CrashDamage, InjectedBug, PARTITIONS};
use super::record::OpenBatch;
use super::run::{ScriptRun, partition_dir};

impl ScriptRun {
    pub(super) fn reopen(&mut self) {
        self.end();
        for log in &mut self.logs {
            log.synced = log.end();
            log.finish_removal();
        }
        let broker = self.setup.open(self.directory.dir());
        let recovery = broker.recovery();
        assert!(recovery.clean && recovery.failed.is_empty(), "{recovery}");
        assert_eq!((recovery.scanned_bytes(), recovery.cut_bytes(), recovery.clamped_offsets), (0, 0, 0), "{recovery}");
        self.broker = Some(broker);
        self.compare_everything();
    }

    pub(super) fn crash(&mut self, loss: &CrashDamage) {
        // In mode `Fsync`, all visible records must survive the crash.
        let visible: Vec<_> = (0..PARTITIONS).map(|number| self.visible(number)).collect();
        let mut files = directory::read(self.directory.dir());
        self.end();
        let cut_bytes = self.lose(loss, &mut files, &visible);
        self.directory.write(&files);
        let broker = self.setup.open(self.directory.dir());
        let recovery = broker.recovery();
        assert!(!recovery.clean && recovery.failed.is_empty(), "{recovery}");
        assert_eq!(recovery.cut_bytes(), cut_bytes as u64, "{recovery}");
        assert_eq!(recovery.clamped_offsets, self.clamp(), "{recovery}");
        self.broker = Some(broker);
        for log in &mut self.logs {
            log.finish_removal();
            log.removed.clear();
            log.synced = log.end(); // recovery syncs all that it keeps
        }
        self.files_before.clear();
        self.compare_everything();
    }

    fn visible(&self, number: usize) -> Offset {
        self.partition(number).high_watermark().unwrap()
    }

    /// Drops the clients and closes the broker.
    fn end(&mut self) {
        self.acks.clear();
        (self.producer, self.consumer) = (None, None);
        self.broker.take().unwrap().close().unwrap();
        self.positions = Default::default();
        self.logs.iter_mut().for_each(|log| log.has_rolled_on_request = false);
    }

    /// Applies the crash damage to the files and to the model. Returns the number of bytes that recovery should
    /// truncate.
    fn lose(&mut self, loss: &CrashDamage, files: &mut Files, visible: &[Offset]) -> usize {
        for (number, log) in self.logs.iter_mut().enumerate() {
            log.open = OpenBatch::new();
            let Checkpoint { recovery_point, log_start, .. } = Checkpoint::of(&partition_dir(number), files);
            assert_eq!(log_start, log.start, "{number}: the log start is durable");
            // The recovery point may only cover rolled segments and data synced by an open or a close, in any durability mode.
            let synced = log.segments.last().unwrap().base.max(log.synced);
            assert!(recovery_point <= synced, "{number}: the recovery point is {recovery_point}, {synced} are synced");
            log.synced = recovery_point.max(log.synced);
        }
        match loss {
            CrashDamage::Nothing => 0,
            CrashDamage::Torn { partition, bytes } => {
                self.logs[*partition].tear(&partition_dir(*partition), files, bytes)
            }
            CrashDamage::Unremoved { partition, count } => {
                self.logs[*partition].restore_removed_segments(
                    &partition_dir(*partition),
                    files,
                    &self.files_before,
                    *count,
                );
                0
            }
            CrashDamage::Cut { partition, missing, after_loss } => {
                let checkpoint = Checkpoint::of(&partition_dir(*partition), files);
                let mut durable_end = checkpoint.recovery_point.max(checkpoint.log_start);
                if self.setup.durability == Durability::Fsync {
                    durable_end = durable_end.max(visible[*partition]);
                }
                self.logs[*partition].lose(&partition_dir(*partition), files, durable_end, *missing, *after_loss)
            }
        }
    }

    /// Clamps committed offsets that lie beyond the log end after a crash, and returns how many were clamped.
    fn clamp(&mut self) -> usize {
        let mut clamped = 0;
        for (committed, log) in self.committed.iter_mut().zip(&self.logs) {
            if let Some(offset) = committed.as_mut().filter(|offset| log.end() < **offset) {
                (*offset, clamped) = (log.end(), clamped + 1);
            }
        }
        clamped
    }

    fn compare_everything(&mut self) {
        if self.injected_bug == InjectedBug::ForgetCommits {
            self.committed = Default::default();
        }
        for number in 0..PARTITIONS {
            self.compare_files(number, false);
            self.fetch_all(number, 1);
        }
        self.compare_committed();
    }
}
