//! Export of metrics to the process-wide recorder of the `metrics` crate.

use std::path::Path;

use metrics::Label;

use super::metrics::{Metric, MetricKind};
use crate::sync::{AtomicUsize, Ordering};

/// The number of brokers of this process that export metrics.
static BROKERS: AtomicUsize = AtomicUsize::new(0);

/// One broker's access to the recorder that the application has installed, if any.
pub(super) struct Recorder {
    /// The label that separates this broker's series from those of brokers that were open before it. A process with
    /// one broker has no such label.
    directory: Option<Label>,
}

impl Recorder {
    pub(super) fn new(directory: &Path) -> Self {
        let has_others = 0 < BROKERS.fetch_add(1, Ordering::Relaxed);
        Recorder { directory: has_others.then(|| Label::new("directory", directory.display().to_string())) }
    }

    pub(super) fn record(&self, collected: &[Metric]) {
        for Metric { name, kind, labels, help, samples } in collected {
            match kind {
                MetricKind::Gauge => metrics::describe_gauge!(*name, *help),
                MetricKind::Counter => metrics::describe_counter!(*name, *help),
            }
            for (values, number) in samples {
                let labels = self.labels(labels, values);
                match kind {
                    MetricKind::Gauge => metrics::gauge!(*name, labels).set(*number),
                    MetricKind::Counter => metrics::counter!(*name, labels).absolute(*number as u64),
                }
            }
        }
    }

    fn labels(&self, names: &[&'static str], values: &[String]) -> Vec<Label> {
        let own = names.iter().zip(values).map(|(name, value)| Label::new(*name, value.clone()));
        own.chain(self.directory.clone()).collect()
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        BROKERS.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_broker_labels_its_series_with_its_directory() {
        let (first, second) = (Recorder::new(Path::new("a")), Recorder::new(Path::new("b")));
        let [first, second] = [first, second].map(|recorder| recorder.labels(&["topic"], &["t".to_owned()]));
        assert_eq!(second, [Label::new("topic", "t"), Label::new("directory", "b")]);
        assert_ne!(first, second);
    }
}
