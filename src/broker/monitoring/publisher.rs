//! Export of metrics to a file in the data directory, and to the recorder of the `metrics` crate.

use std::io;
use std::path::PathBuf;

use super::metrics::{Metric, collect, to_text};
use crate::broker::Engine;
use crate::sync::Arc;
use crate::sys::{Disk, OpenMode};
use crate::topic::{METRICS, METRICS_TEMP, RecoveryReport};

/// Collects and exports the broker's metrics on each call to `publish`.
pub(in crate::broker) struct Publisher {
    pub(in crate::broker) engine: Arc<Engine>,
    pub(in crate::broker) recovery: RecoveryReport,
    /// The disk and the data directory, or `None` if the metrics file is disabled.
    pub(in crate::broker) file_location: Option<(Arc<dyn Disk>, PathBuf)>,
}

impl Publisher {
    pub(in crate::broker) fn publish(&self) {
        let metrics = collect(&self.engine, &self.recovery);
        #[cfg(feature = "metrics")]
        send_to_metrics_recorder(&metrics);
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

/// Passes the metrics to the recorder that the application has installed, if any.
#[cfg(feature = "metrics")]
fn send_to_metrics_recorder(collected: &[Metric]) {
    use super::metrics::MetricKind;

    for Metric { name, kind, labels, help, samples } in collected {
        match kind {
            MetricKind::Gauge => metrics::describe_gauge!(*name, *help),
            MetricKind::Counter => metrics::describe_counter!(*name, *help),
        }
        for (values, number) in samples {
            let pairs = labels.iter().zip(values);
            let labels: Vec<_> = pairs.map(|(label, value)| metrics::Label::new(*label, value.clone())).collect();
            match kind {
                MetricKind::Gauge => metrics::gauge!(*name, labels).set(*number),
                MetricKind::Counter => metrics::counter!(*name, labels).absolute(*number as u64),
            }
        }
    }
}
