//! Who gets the numbers of a broker: a file in its directory, and the recorder of the `metrics` crate.

use std::io;
use std::path::PathBuf;

use super::metrics::{Metric, collect, to_text};
use crate::broker::Engine;
use crate::sync::Arc;
use crate::sys::{Disk, OpenMode};
use crate::topic::{METRICS, METRICS_BESIDE, RecoveryReport};

/// Publishes the numbers of a broker whenever it is asked to.
pub(in crate::broker) struct Publisher {
    pub(in crate::broker) engine: Arc<Engine>,
    pub(in crate::broker) recovery: RecoveryReport,
    /// The data directory, if there is to be a file in it.
    pub(in crate::broker) file_in: Option<(Arc<dyn Disk>, PathBuf)>,
}

impl Publisher {
    pub(in crate::broker) fn publish(&self) {
        let metrics = collect(&self.engine, &self.recovery);
        #[cfg(feature = "metrics")]
        record(&metrics);
        if let Err(error) = self.write(&metrics) {
            tracing::warn!("the file of metrics could not be written: {error}");
        }
    }

    /// Replaces the file as a whole, for those who read it meanwhile. Nothing is synced: the numbers are of this moment.
    fn write(&self, metrics: &[Metric]) -> io::Result<()> {
        let Some((disk, dir)) = &self.file_in else { return Ok(()) };
        let beside = dir.join(METRICS_BESIDE);
        disk.open(&beside, OpenMode::Create)?.write_at(to_text(metrics).as_bytes(), 0)?;
        disk.rename(&beside, &dir.join(METRICS))
    }

    /// Removes the file: its numbers are those of an open broker.
    pub(in crate::broker) fn end(&self) {
        if let Some((disk, dir)) = &self.file_in {
            let _ = disk.remove_file(&dir.join(METRICS_BESIDE)); // of a write that has failed
            let _ = disk.remove_file(&dir.join(METRICS)); // the next open removes what is left
        }
    }
}

/// Gives the numbers to the recorder that the application has installed, if there is one.
#[cfg(feature = "metrics")]
fn record(found: &[Metric]) {
    use super::metrics::Kind;

    for Metric { name, kind, labels, help, samples } in found {
        match kind {
            Kind::Gauge => metrics::describe_gauge!(*name, *help),
            Kind::Counter => metrics::describe_counter!(*name, *help),
        }
        for (values, number) in samples {
            let pairs = labels.iter().zip(values);
            let labels: Vec<_> = pairs.map(|(label, value)| metrics::Label::new(*label, value.clone())).collect();
            match kind {
                Kind::Gauge => metrics::gauge!(*name, labels).set(*number),
                Kind::Counter => metrics::counter!(*name, labels).absolute(*number as u64),
            }
        }
    }
}
