//! Export of metrics to a file in the data directory, and to the recorder of the `metrics` crate.

use std::io;
use std::path::{Path, PathBuf};

use super::metrics::{Metric, collect, to_text};
use crate::broker::{Broker, Engine};
use crate::entries::{METRICS, METRICS_TEMP};
use crate::sync::Arc;
use crate::sys::{Disk, OpenMode};
use crate::topic::RecoveryReport;

/// Collects and exports the broker's metrics on each call to `publish`.
pub(in crate::broker) struct Publisher {
    engine: Arc<Engine>,
    recovery: RecoveryReport,
    /// The disk and the data directory, or `None` if the metrics file is disabled.
    file_location: Option<(Arc<dyn Disk>, PathBuf)>,
    #[cfg(feature = "metrics")]
    recorder: super::recorder::Recorder,
}

impl Broker {
    /// Returns the current [metrics](crate::manual::metrics) in Prometheus's text format.
    pub(crate) fn metrics_text(&self) -> String {
        to_text(&collect(self.engine(), self.recovery()))
    }
}

impl Publisher {
    pub(in crate::broker) fn new(
        engine: Arc<Engine>,
        recovery: RecoveryReport,
        disk: &Arc<dyn Disk>,
        dir: &Path,
    ) -> Self {
        Publisher {
            file_location: engine.config.get_metrics_file().then(|| (Arc::clone(disk), dir.to_owned())),
            #[cfg(feature = "metrics")]
            recorder: super::recorder::Recorder::new(dir),
            engine,
            recovery,
        }
    }

    pub(in crate::broker) fn engine(&self) -> &Engine {
        &self.engine
    }

    pub(in crate::broker) fn publish(&self) {
        let metrics = collect(&self.engine, &self.recovery);
        #[cfg(feature = "metrics")]
        self.recorder.record(&metrics);
        if let Err(error) = self.write(&metrics) {
            tracing::warn!("could not write the metrics file: {error}");
        }
    }

    /// Replaces the metrics file with a rename, so that readers never see a partial file. It is not synced, because the
    /// values soon become stale.
    fn write(&self, metrics: &[Metric]) -> io::Result<()> {
        let Some((disk, dir)) = &self.file_location else { return Ok(()) };
        let temp_path = dir.join(METRICS_TEMP);
        disk.open(&temp_path, OpenMode::Create)?.write_at(to_text(metrics).as_bytes(), 0)?;
        disk.rename(&temp_path, &dir.join(METRICS))
    }

    /// Removes the metrics file at shutdown, because its values describe only a running broker.
    pub(in crate::broker) fn remove_files(&self) {
        if let Some((disk, dir)) = &self.file_location {
            let _ = disk.remove_file(&dir.join(METRICS_TEMP)); // left by a failed write
            let _ = disk.remove_file(&dir.join(METRICS)); // if this fails, the next open removes it
        }
    }
}
