//! Export of metrics to a file in the data directory, and to the recorder of the `metrics` crate.

use std::io;

use super::metrics::{Metric, collect, to_text};
use crate::broker::{Broker, Engine};
use crate::entries::{METRICS, METRICS_TEMP};
use crate::sync::Arc;
use crate::sys::create_file;
use crate::topic::{DirectoryLayout, RecoveryReport};

/// Collects and exports the broker's metrics on each call to `publish`.
pub(in crate::broker) struct Publisher {
    engine: Arc<Engine>,
    recovery: RecoveryReport,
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
    pub(in crate::broker) fn new(engine: Arc<Engine>, recovery: RecoveryReport) -> Self {
        Publisher {
            #[cfg(feature = "metrics")]
            recorder: super::recorder::Recorder::new(&engine.topics.layout().dir),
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
        if self.engine.config.get_metrics_file()
            && let Err(error) = self.write(&metrics)
        {
            tracing::warn!("could not write the metrics file: {error}");
        }
    }

    /// Replaces the metrics file with a rename, so that readers never see a partial file. It is not synced, because the
    /// values soon become stale.
    fn write(&self, metrics: &[Metric]) -> io::Result<()> {
        let DirectoryLayout { disk, dir, .. } = self.engine.topics.layout();
        let temp_path = dir.join(METRICS_TEMP);
        create_file(&**disk, &temp_path)?.write_at(to_text(metrics).as_bytes(), 0)?;
        disk.rename(&temp_path, &dir.join(METRICS))
    }

    /// Removes the metrics file at shutdown, because its values describe only a running broker.
    pub(in crate::broker) fn remove_files(&self) {
        if self.engine.config.get_metrics_file() {
            let DirectoryLayout { disk, dir, .. } = self.engine.topics.layout();
            let _ = disk.remove_file(&dir.join(METRICS_TEMP)); // left by a failed write
            let _ = disk.remove_file(&dir.join(METRICS)); // if this fails, the next open removes it
        }
    }
}
