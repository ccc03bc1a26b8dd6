//! Export of metrics to the process-wide recorder of the `metrics` crate.

use std::path::Path;

use super::metrics::{Metric, MetricKind};
use crate::sync::{AtomicUsize, Ordering};

/// The number of brokers of this process that export metrics.
static BROKERS: AtomicUsize = AtomicUsize::new(0);

/// One broker's access to the recorder that the application has installed, if any.
pub(super) struct Recorder {
    /// The label that separates this broker's series from those of brokers that were open before it. A process with
    /// one broker has no such label.
    directory: Option<String>,
}

impl Recorder {
    pub(super) fn new(directory: &Path) -> Self {
        let has_others = 0 < BROKERS.fetch_add(1, Ordering::Relaxed);
        Recorder { directory: has_others.then(|| directory.display().to_string()) }
    }

    /// Reports to both supported versions of the crate, because each has a global recorder of its own.
    pub(super) fn record(&self, collected: &[Metric]) {
        macro_rules! record_with {
            ($facade:ident) => {
                for Metric { name, kind, labels, help, samples } in collected {
                    match kind {
                        MetricKind::Gauge => $facade::describe_gauge!(*name, *help),
                        MetricKind::Counter => $facade::describe_counter!(*name, *help),
                    }
                    for (values, number) in samples {
                        let labels = self.labels(labels, values, $facade::Label::new);
                        match kind {
                            MetricKind::Gauge => $facade::gauge!(*name, labels).set(*number),
                            MetricKind::Counter => $facade::counter!(*name, labels).absolute(*number as u64),
                        }
                    }
                }
            };
        }
        record_with!(metrics);
        record_with!(metrics_0_24);
    }

    fn labels<L>(&self, names: &[&'static str], values: &[String], new_label: fn(&'static str, String) -> L) -> Vec<L> {
        let own = names.iter().zip(values).map(|(name, value)| new_label(name, value.clone()));
        own.chain(self.directory.clone().map(|directory| new_label("directory", directory))).collect()
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        BROKERS.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use metrics::Label;

    use super::*;
    use crate::sync::Arc;

    #[test]
    fn second_broker_labels_its_series_with_its_directory() {
        let (first, second) = (Recorder::new(Path::new("a")), Recorder::new(Path::new("b")));
        let [first, second] =
            [first, second].map(|recorder| recorder.labels(&["topic"], &["t".to_owned()], Label::new));
        assert_eq!(second, [Label::new("topic", "t"), Label::new("directory", "b")]);
        assert_ne!(first, second);
    }

    macro_rules! test_facade {
        ($test:ident, $facade:ident) => {
            #[test]
            fn $test() {
                use $facade::{Counter, Gauge, Histogram, Key, KeyName, Metadata, SharedString, Unit};

                #[derive(Default)]
                struct OneValue(Arc<$facade::atomics::AtomicU64>);

                impl $facade::Recorder for OneValue {
                    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
                    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
                    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

                    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
                        assert_eq!(key.name(), "records");
                        assert!(key.labels().any(|label| (label.key(), label.value()) == ("topic", "t")));
                        Counter::from_arc(self.0.clone())
                    }

                    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
                        Gauge::noop()
                    }

                    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
                        Histogram::noop()
                    }
                }

                let samples = vec![(vec!["t".to_owned()], 7.0)];
                let metric =
                    Metric { name: "records", kind: MetricKind::Counter, labels: &["topic"], help: "", samples };
                let installed = OneValue::default();
                $facade::with_local_recorder(&installed, || Recorder::new(Path::new("a")).record(&[metric]));
                assert_eq!(installed.0.load(Ordering::Relaxed), 7);
            }
        };
    }

    test_facade!(recorder_of_the_current_version_receives_metrics, metrics);
    test_facade!(recorder_of_version_0_24_receives_metrics, metrics_0_24);
}
