//! The broker's metrics, and their encoding in the Prometheus text format.
//!
//! Metrics that Kafka also has use the names of its JMX exporter, and consumer group metrics use those of
//! `kafka_exporter`, so that existing dashboards work. Values are summed per topic, because a directory can have
//! 100,000 partitions. A sum that would lack an unavailable partition is left out, and `thalweg_unavailable` names its subject.

use std::fmt::{self, Write};

use crate::broker::engine::{Engine, MirrorMetrics};
use crate::broker::{ReplicaState, ReplicaStats};
use crate::collections::SortedSet;
use crate::error::ErrorKind;
use crate::group::SHARE_PROTOCOL_TYPE;
use crate::log::{Log, LogCounts};
use crate::topic::{MissedRecords, RecoveryReport};

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::broker) enum MetricKind {
    /// A current value, which can rise and fall.
    Gauge,
    /// A running total, which only grows while the broker is open.
    Counter,
}

/// A metric, with one sample for each combination of label values.
#[derive(Debug)]
pub(in crate::broker) struct Metric {
    pub(in crate::broker) name: &'static str,
    pub(in crate::broker) kind: MetricKind,
    pub(in crate::broker) labels: &'static [&'static str],
    pub(in crate::broker) help: &'static str,
    /// For each sample, the label values in the order of `labels`, and the measured value.
    pub(in crate::broker) samples: Vec<(Vec<String>, f64)>,
}

impl fmt::Display for MetricKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MetricKind::Gauge => "gauge",
            MetricKind::Counter => "counter",
        })
    }
}

/// Collects all metrics. The values of different partitions can be from slightly different moments.
pub(in crate::broker) fn collect(engine: &Engine, recovery: &RecoveryReport) -> Vec<Metric> {
    let mut collector = MetricCollector::default();
    let is_up = f64::from(!engine.config.is_borrowing());
    collector.gauge(
        "thalweg_up",
        "1 while the application runs, and 0 while a command has the directory open instead",
        is_up,
    );
    collector.add_storage_metrics(engine);
    collector.add_sync_metrics(engine);
    collector.add_cleaner_metrics(engine);
    let mut unavailable = Unavailable::new();
    collector.add_topic_metrics(engine, &mut unavailable);
    collector.add_group_metrics(engine, &mut unavailable);
    collector.add_queue_metrics(engine, &mut unavailable);
    collector.add(
        "thalweg_unavailable",
        MetricKind::Gauge,
        &["kind", "name"],
        "1 for each `topic` or `group` that cannot be read completely, so that some of its metrics are left out",
        unavailable.into_iter().map(|(kind, name)| (vec![kind.to_owned(), name], 1.0)).collect(),
    );
    collector.add_mirror_metrics(engine);
    collector.add_replica_metrics(engine.replica.get().map(|replica| replica.stats()).as_ref());
    let schedule = engine.schedule.stats();
    collector.counter(
        "thalweg_scheduled_sent_total",
        "Scheduled records that were appended to their topic",
        schedule.sent,
    );
    let lost = schedule.without_topic + schedule.refused;
    collector.counter(
        "thalweg_scheduled_lost_total",
        "Scheduled records that were lost because their topic was deleted or rejected them",
        lost,
    );
    let interval = engine.config.get_metrics_interval().as_secs_f64();
    collector.gauge("thalweg_metrics_interval_seconds", "Time between two updates of these metrics", interval);
    collector.gauge(
        "thalweg_recovery_seconds",
        "Time taken to open and recover the data directory",
        recovery.elapsed.as_secs_f64(),
    );
    let cut = recovery.cut_bytes() as f64;
    collector.gauge("thalweg_recovery_cut_bytes", "Bytes that recovery truncated from logs at startup", cut);
    let losses = engine.topics.possible_losses().len() as f64;
    collector.gauge(
        "thalweg_possible_losses",
        "Possible losses that recovery has found and no operator has cleared",
        losses,
    );
    collector.0
}

/// Encodes the metrics in the Prometheus text format.
pub(in crate::broker) fn to_text(metrics: &[Metric]) -> String {
    let mut text = String::new();
    for Metric { name, kind, labels, help, samples } in metrics {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}"); // writing to a String cannot fail
        for (values, sample) in samples {
            text.push_str(name);
            for (index, (label, value)) in labels.iter().zip(values).enumerate() {
                let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
                let _ = write!(text, "{}{label}=\"{value}\"", if index == 0 { '{' } else { ',' });
            }
            let _ = writeln!(text, "{} {sample}", if values.is_empty() { "" } else { "}" });
        }
    }
    text
}

#[derive(Default)]
struct MetricCollector(Vec<Metric>);

type Samples = Vec<(Vec<String>, f64)>;

/// The kind and name of each topic and group that cannot be read completely.
type Unavailable = SortedSet<(&'static str, String)>;

impl MetricCollector {
    fn gauge(&mut self, name: &'static str, help: &'static str, value: f64) {
        self.add(name, MetricKind::Gauge, &[], help, vec![(Vec::new(), value)]);
    }

    fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.add(name, MetricKind::Counter, &[], help, vec![(Vec::new(), value as f64)]);
    }

    fn add(
        &mut self,
        name: &'static str,
        kind: MetricKind,
        labels: &'static [&'static str],
        help: &'static str,
        samples: Samples,
    ) {
        self.0.push(Metric { name, kind, labels, help, samples });
    }

    fn add_storage_metrics(&mut self, engine: &Engine) {
        let stats = engine.stats();
        self.gauge(
            "kafka_controller_kafkacontroller_globaltopiccount",
            "Number of topics, including internal ones",
            stats.topics as f64,
        );
        self.gauge(
            "kafka_server_replicamanager_partitioncount",
            "Number of partitions in all topics",
            stats.partitions as f64,
        );
        self.gauge(
            "kafka_server_replicamanager_offlinereplicacount",
            "Partitions that reject appends because they failed to open, are corrupt, or had a disk failure",
            stats.read_only_partitions as f64,
        );
        self.counter(
            "kafka_server_brokertopicmetrics_bytesin_total",
            "Bytes of record batches appended, including internal topics",
            stats.appended_bytes,
        );
        self.gauge("thalweg_store_bytes", "Bytes of record batches in all logs", stats.bytes as f64);
        let limit = stats.bytes_max.map(|bytes| (Vec::new(), bytes as f64)).into_iter().collect();
        self.add("thalweg_store_max_bytes", MetricKind::Gauge, &[], "`store.max.bytes`, if it is set", limit);
        let (refused, is_full) = stats.refused_writes.as_ref().map_or((0, false), |it| (it.count, it.is_store_full));
        self.counter("thalweg_store_refused_writes_total", "Writes that `store.max.bytes` has refused", refused);
        self.gauge(
            "thalweg_store_full",
            "1 while the last refused write would still not fit",
            u8::from(is_full).into(),
        );
        let pinned = stats.pinned_bytes as f64;
        self.gauge("thalweg_store_pinned_bytes", "Bytes of deleted segments that readers still reference", pinned);
        self.gauge("thalweg_mapped_segments", "Number of memory-mapped segments", stats.mapped_segments as f64);
        self.gauge("thalweg_open_files", "Number of files open for writing", stats.open_files as f64);
        self.counter(
            "thalweg_positions_above_log_end_total",
            "Times that a consumer's position was past the log end, for example after a power cut lost records",
            stats.positions_above_log_end,
        );
        self.counter(
            "thalweg_background_panics_total",
            "Panics on background threads, each of which is a bug in thalweg",
            stats.background_panics,
        );
        self.counter(
            "thalweg_missed_records_total",
            "Records that were deleted or skipped before the application had finished with them",
            stats.missed_record_count,
        );
        let sample = |missed: MissedRecords| {
            let labels = vec![missed.topic, missed.group.unwrap_or_default(), missed.cause.name().to_owned()];
            (labels, missed.count as f64)
        };
        self.add(
            "thalweg_topic_missed_records_total",
            MetricKind::Counter,
            &["topic", "group", "cause"],
            "Those records by topic, by the group that has missed them, and by the responsible setting",
            stats.missed_records.into_iter().map(sample).collect(),
        );
    }

    fn add_sync_metrics(&mut self, engine: &Engine) {
        let syncs = engine.topics.sync_stats();
        let times = [("0.50", syncs.median), ("0.99", syncs.p99), ("1", syncs.max)];
        self.add(
            "kafka_log_logflushstats_logflushrateandtimems",
            MetricKind::Gauge,
            &["quantile"],
            "Sync duration in milliseconds, over the last 256 syncs",
            times.map(|(quantile, time)| (vec![quantile.to_owned()], time.as_secs_f64() * 1000.0)).into(),
        );
        self.counter("kafka_log_logflushstats_logflushrateandtimems_count", "Syncs", syncs.count);
        let total = u64::try_from(syncs.total.as_millis()).unwrap_or(u64::MAX);
        self.counter(
            "thalweg_sync_milliseconds_total",
            "Total time spent syncing logs to disk, in milliseconds",
            total,
        );
    }

    fn add_cleaner_metrics(&mut self, engine: &Engine) {
        let stats = engine.topics.compaction_stats();
        let (failed, is_running) = (stats.failed.len() as f64, f64::from(stats.current.is_some()));
        let waiting: u64 = stats.failed.iter().map(|failed| failed.uncleanable_bytes).sum();
        self.gauge(
            "kafka_log_logcleanermanager_uncleanable_partitions_count",
            "Number of partitions that keep growing because their compaction fails",
            failed,
        );
        self.gauge(
            "kafka_log_logcleanermanager_uncleanable_bytes",
            "Uncompacted bytes in partitions whose compaction fails",
            waiting as f64,
        );
        self.gauge("thalweg_cleaner_running", "1 while a partition is being compacted, otherwise 0", is_running);
        self.counter("thalweg_cleaner_runs_total", "Number of partition compactions", stats.runs);
        self.counter("thalweg_cleaner_read_bytes_total", "Bytes read by compaction", stats.bytes_read);
        self.counter("thalweg_cleaner_removed_bytes_total", "Bytes removed by compaction", stats.bytes_removed);
    }

    fn add_topic_metrics(&mut self, engine: &Engine, unavailable: &mut Unavailable) {
        let [mut records, mut bytes, mut segments] = [const { Vec::new() }; 3];
        unavailable.extend(engine.topics.unreadable().into_iter().map(|(name, _)| ("topic", name.to_owned())));
        let unreplayed =
            engine.coordinator.unavailable_partitions().chain(engine.transactions.unavailable_partitions());
        unavailable.extend(unreplayed.map(|(name, _)| ("topic", name.topic().to_owned())));
        for topic in engine.topics.all() {
            let counts: Result<Vec<_>, _> = topic.logs().map(|(_, log)| log.loaded().map(Log::counts)).collect();
            let Ok(counts) = counts else {
                unavailable.extend((!topic.is_deleted()).then(|| ("topic", topic.name().to_string())));
                continue;
            };
            let add = |samples: &mut Samples, count: fn(&LogCounts) -> f64| {
                samples.push((vec![topic.name().to_string()], counts.iter().map(count).sum()));
            };
            add(&mut records, |counts| counts.log_end_offset as f64);
            add(&mut bytes, |counts| counts.bytes as f64);
            add(&mut segments, |counts| counts.segments as f64);
        }
        self.add(
            "kafka_server_brokertopicmetrics_messagesin_total",
            MetricKind::Counter,
            &["topic"],
            "Records ever appended to the topic, as the sum of its log end offsets",
            records,
        );
        self.add("kafka_log_log_size", MetricKind::Gauge, &["topic"], "Bytes of record batches in the topic", bytes);
        self.add(
            "kafka_log_log_numlogsegments",
            MetricKind::Gauge,
            &["topic"],
            "Number of segments in the topic",
            segments,
        );
    }

    fn add_group_metrics(&mut self, engine: &Engine, unavailable: &mut Unavailable) {
        let name = "kafka_coordinator_group_groupmetadatamanager_numgroups";
        let count = (Vec::new(), engine.coordinator.list_loaded().len() as f64);
        let count = if engine.coordinator.check_all_groups_loaded().is_ok() { vec![count] } else { Vec::new() };
        self.add(name, MetricKind::Gauge, &[], "Number of groups, including queues", count);
        let (mut members, mut lags) = (Vec::new(), Vec::new());
        for group in engine.coordinator.describe_loaded() {
            let name = &group.listing.group;
            members.push((vec![name.clone()], group.members.len() as f64));
            let without_end = group.offsets.iter().filter(|offset| offset.end.is_none());
            let unreadable =
                without_end.filter(|offset| engine.topics.check_loaded_or_absent(&offset.partition).is_err());
            let unreadable: SortedSet<_> = unreadable.map(|offset| offset.partition.topic()).collect();
            unavailable.extend((!unreadable.is_empty()).then(|| ("group", name.clone())));
            let known = group.lag_by_topic().filter(|(topic, _)| !unreadable.contains(topic));
            lags.extend(known.map(|(topic, lag)| (vec![name.clone(), topic.to_owned()], lag as f64)));
        }
        self.add(
            "kafka_consumergroup_members",
            MetricKind::Gauge,
            &["consumergroup"],
            "Number of members in a consumer group",
            members,
        );
        self.add(
            "kafka_consumergroup_lag",
            MetricKind::Gauge,
            &["consumergroup", "topic"],
            "Records that a consumer group has not yet read",
            lags,
        );
    }

    fn add_replica_metrics(&mut self, stats: Option<&ReplicaStats>) {
        use MetricKind::{Counter, Gauge};
        let states = [ReplicaState::Starting, ReplicaState::Running, ReplicaState::Failing, ReplicaState::Fenced];
        let states =
            stats.iter().flat_map(|stats| states.map(|it| (vec![it.name().to_owned()], f64::from(it == stats.state))));
        let help = "1 for the state of the replica's writer, which is `starting`, `running`, `failing` or `fenced`";
        self.add("thalweg_replica_state", Gauge, &["state"], help, states.collect());
        let error = stats.and_then(|stats| stats.last_error.as_ref().zip(stats.last_failure));
        let error = error.map(|((at, _), failure)| (vec![format!("{failure:?}")], *at as f64 / 1000.0));
        let help = "Unix time of the replica's most recent error, labelled with its `ReplicaFailure`";
        self.add("thalweg_replica_last_error_seconds", Gauge, &["error"], help, error.into_iter().collect());
        let mut add = |name, kind, help, value: fn(&ReplicaStats) -> Option<f64>| {
            self.add(name, kind, &[], help, stats.and_then(value).map(|it| (Vec::new(), it)).into_iter().collect());
        };
        add("thalweg_replica_lag_seconds", Gauge, "Age of the oldest change that the replica may lack", |stats| {
            Some(stats.lag.as_secs_f64())
        });
        add("thalweg_replica_lag_bytes", Gauge, "Bytes appended after the replica's newest point", |stats| {
            Some(stats.lag_bytes as f64)
        });
        add("thalweg_replica_last_success_seconds", Gauge, "Unix time of the replica's newest point", |stats| {
            Some(stats.newest_point? as f64 / 1000.0)
        });
        add("thalweg_replica_requests_total", Counter, "Requests to the replica's store", |it| {
            Some(it.requests as f64)
        });
        add(
            "thalweg_replica_gap_records_total",
            Counter,
            "Offsets that were deleted before a point had them",
            |stats| Some(stats.gap_records as f64),
        );
        add("thalweg_replica_damaged_objects", Gauge, "Missing or damaged objects at the last daily check", |stats| {
            Some(stats.damaged_objects as f64)
        });
    }

    fn add_mirror_metrics(&mut self, engine: &Engine) {
        let mirrors = engine.mirror_metrics.lock().clone();
        let samples_of = |value_of: fn(&MirrorMetrics) -> f64| {
            mirrors.iter().map(|(id, counts)| (vec![id.clone()], value_of(counts))).collect::<Samples>()
        };
        for (name, kind, help, samples) in [
            (
                "thalweg_mirror_backlog",
                MetricKind::Gauge,
                "Number of offsets that a mirror has not yet replicated",
                samples_of(|counts| counts.backlog as f64),
            ),
            (
                "thalweg_mirror_failing",
                MetricKind::Gauge,
                "1 while a mirror cannot replicate any records, otherwise 0",
                samples_of(|counts| f64::from(counts.is_failing)),
            ),
            (
                "thalweg_mirror_handed_over_total",
                MetricKind::Counter,
                "Records that a mirror has replicated to the cluster",
                samples_of(|counts| counts.records_mirrored as f64),
            ),
            (
                "thalweg_mirror_lag_seconds",
                MetricKind::Gauge,
                "Age of the oldest record that a mirror has not yet replicated",
                samples_of(|counts| counts.lag.as_secs_f64()),
            ),
            (
                "thalweg_mirror_lost_total",
                MetricKind::Counter,
                "Number of offsets that were deleted before a mirror could replicate them",
                samples_of(|counts| counts.records_lost as f64),
            ),
        ] {
            self.add(name, kind, &["mirror"], help, samples);
        }
        let errors = mirrors.iter().filter_map(|(id, counts)| {
            let (error, time) = counts.last_error.as_ref()?;
            Some((vec![id.clone(), kind_name(error)], *time as f64 / 1000.0))
        });
        let help = "Unix time of a mirror's most recent error, labelled with its `ErrorKind`";
        self.add("thalweg_mirror_last_error_seconds", MetricKind::Gauge, &["mirror", "error"], help, errors.collect());
    }

    fn add_queue_metrics(&mut self, engine: &Engine, unavailable: &mut Unavailable) {
        let now = engine.clock.now();
        let [mut backlog, mut acquired, mut oldest, mut accepted, mut dead] = [const { Vec::new() }; 5];
        let groups =
            engine.coordinator.list_loaded().into_iter().filter(|group| group.protocol_type == SHARE_PROTOCOL_TYPE);
        let mut waits = Vec::new();
        for listing in groups {
            if let Some(wait) = engine.jobs.why_waiting(&listing.group) {
                let age = wait.runnable_since.map_or(0, |since| now.saturating_sub(since).max(0));
                waits.push((vec![listing.group.clone(), wait.reason.name().to_owned()], age as f64 / 1000.0));
            }
            let group = match engine.describe_share_group(&listing.group) {
                Ok(group) if group.backlog().is_some() => group,
                Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => continue, // deleted meanwhile
                Ok(_) | Err(_) => {
                    unavailable.insert(("group", listing.group));
                    continue;
                }
            };
            for topic in group.topics() {
                let labels = || vec![group.listing.group.clone(), topic.topic.to_owned()];
                let age = topic.oldest.map_or(0, |since| now.saturating_sub(since).max(0));
                backlog.extend(topic.backlog.map(|backlog| (labels(), backlog as f64)));
                acquired.push((labels(), topic.locked_records as f64));
                oldest.push((labels(), age as f64 / 1000.0));
                accepted.push((labels(), topic.accepted as f64));
                dead.push((labels(), topic.dead_letters as f64));
            }
        }
        for (name, kind, help, samples) in [
            ("thalweg_queue_backlog", MetricKind::Gauge, "Jobs that are not yet completed", backlog),
            ("thalweg_queue_in_hand", MetricKind::Gauge, "Jobs currently acquired by workers", acquired),
            (
                "thalweg_queue_oldest_seconds",
                MetricKind::Gauge,
                "Age of the oldest job that is not yet completed",
                oldest,
            ),
            ("thalweg_queue_accepted_total", MetricKind::Counter, "Jobs that were completed", accepted),
            ("thalweg_queue_dead_letters_total", MetricKind::Counter, "Jobs that were dead-lettered", dead),
        ] {
            self.add(name, kind, &["group", "topic"], help, samples);
        }
        let help =
            "How long a runnable job has waited, labelled with the reason why the queue's next job is not running";
        self.add("thalweg_queue_wait_seconds", MetricKind::Gauge, &["group", "reason"], help, waits);
    }
}

/// Returns the name of the error's kind without its data, so that the label has a bounded number of values.
fn kind_name(error: &crate::error::Error) -> String {
    format!("{:?}", error.kind()).chars().take_while(char::is_ascii_alphanumeric).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::path::Path;

    use super::*;
    use crate::broker::Broker;

    const PAGE: &str = "src/manual/metrics.md";
    const HEAD: &str = "| name, kind and labels | meaning |\n|---|---|\n";

    #[test]
    fn manual_documents_every_metric() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let metrics = collect(broker.engine(), broker.recovery());
        let names: HashSet<_> = metrics.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), metrics.len());
        let row = |metric: &Metric| {
            let labels: String = metric.labels.iter().flat_map(|label| [", `", label, "`"]).collect();
            format!("| `{}`<br>{}{labels} | {} |\n", metric.name, metric.kind, metric.help)
        };
        let table = HEAD.to_owned() + &metrics.iter().map(row).collect::<String>();
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
        let page = std::fs::read_to_string(&path).unwrap();
        let (before, rest) = page.split_once(HEAD).unwrap();
        let after = rest.split_once("\n\n").map_or("", |(_, after)| after);
        let renewed = format!("{before}{table}\n{after}");
        if std::env::var_os("THALWEG_RENEW").is_some() {
            std::fs::write(&path, &renewed).unwrap();
        } else {
            assert!(page == renewed, "{PAGE} is not up to date: run this test with THALWEG_RENEW=1, which writes it");
        }
    }

    /// The test does nothing in the published package, which does not include the dashboard.
    #[test]
    fn dashboard_queries_only_existing_metrics() {
        let Ok(text) = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("grafana/thalweg.json"))
        else {
            return;
        };
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let known: HashSet<_> = collect(broker.engine(), broker.recovery()).iter().map(|metric| metric.name).collect();
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let queried: HashSet<_> =
            words.filter(|word| word.starts_with("kafka_") || word.starts_with("thalweg_")).collect();
        assert!(10 < queried.len() && queried.is_subset(&known), "{:?}", queried.difference(&known));
    }

    #[test]
    fn error_label_has_no_text_of_the_error() {
        assert_eq!(kind_name(&crate::error::Error::illegal_argument("offset 17")), "IllegalArgument");
    }

    #[test]
    fn label_values_are_escaped_for_prometheus() {
        let samples = vec![(vec!["a\"b\\c\nd".to_owned(), "e".to_owned()], 1.5)];
        let metric = Metric { name: "n", kind: MetricKind::Gauge, labels: &["x", "y"], help: "h", samples };
        let text = to_text(&[metric]);
        assert_eq!(text, "# HELP n h\n# TYPE n gauge\nn{x=\"a\\\"b\\\\c\\nd\",y=\"e\"} 1.5\n");
    }
}
