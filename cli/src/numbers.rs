//! The metrics of a data directory: those of its running broker, or else those computed from its logs.

use std::fs;
use std::time::{Duration, SystemTime};

use thalweg::admin::GroupDescription;
use thalweg::queue::ShareGroupDescription;
use thalweg::{Connection, ReadOnlyBroker, TopicPartition};

use crate::cli::GlobalOptions;
use crate::directory::was_killed;
use crate::failure::Result;

/// The file to which a broker publishes its metrics if `metrics.file` is true.
const METRICS_FILE: &str = "thalweg.prom";

/// A metrics file is stale, as left by a killed process, once it is older than both this many publishing intervals and
/// the age below.
const STALE_METRICS_MIN_PUBLISH_INTERVALS: f64 = 3.0;
const STALE_METRICS_MIN_AGE: Duration = Duration::from_secs(60);

/// All metrics at one point in time, under the names that the manual lists.
#[derive(Debug)]
pub(crate) struct MetricsSnapshot {
    pub(crate) taken_at: SystemTime,
    /// Whether the running application published the metrics. If not, those that only its process has can be missing.
    pub(crate) is_from_running_broker: bool,
    /// The process id of the application, if it has answered through its socket.
    pub(crate) application: Option<u32>,
    /// Why the metrics are not from the socket.
    pub(crate) connection_error: Option<thalweg::Error>,
    pub(crate) samples: Vec<Sample>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Sample {
    pub(crate) name: String,
    pub(crate) labels: Vec<(String, String)>,
    pub(crate) value: f64,
}

impl Sample {
    pub(crate) fn label(&self, name: &str) -> &str {
        self.labels.iter().find(|(label, _)| label == name).map_or("", |(_, value)| value)
    }
}

impl Default for MetricsSnapshot {
    /// Returns an empty snapshot taken now.
    fn default() -> Self {
        MetricsSnapshot {
            taken_at: SystemTime::now(),
            is_from_running_broker: false,
            application: None,
            connection_error: None,
            samples: Vec::new(),
        }
    }
}

impl MetricsSnapshot {
    pub(crate) fn read(common: &GlobalOptions) -> Result<Self> {
        let broker = common.open_read_only()?;
        let error = match common.connect().and_then(|connection| MetricsSnapshot::from_connection(&connection)) {
            Ok(metrics) => return Ok(metrics),
            Err(error) => error,
        };
        let published = MetricsSnapshot::from_metrics_file(common).filter(|_| !was_killed(&common.dir, &error));
        Ok(MetricsSnapshot {
            connection_error: Some(error),
            ..published.map_or_else(|| MetricsSnapshot::from_logs(&broker), Ok)?
        })
    }

    pub(crate) fn from_connection(connection: &Connection) -> thalweg::Result<Self> {
        let samples = connection.metrics()?.lines().filter_map(parse_sample).collect();
        let metrics = MetricsSnapshot { samples, ..MetricsSnapshot::default() };
        let is_up = metrics.sum("thalweg_up") != Some(0.0); // earlier releases lack it
        Ok(MetricsSnapshot {
            is_from_running_broker: is_up,
            application: connection.owner_process_id().filter(|_| is_up),
            ..metrics
        })
    }

    fn from_metrics_file(common: &GlobalOptions) -> Option<Self> {
        let path = common.dir.join(METRICS_FILE);
        let taken_at = fs::metadata(&path).ok()?.modified().ok()?;
        let text = fs::read_to_string(path).ok()?;
        let metrics = MetricsSnapshot {
            taken_at,
            is_from_running_broker: true,
            application: None,
            connection_error: None,
            samples: text.lines().filter_map(parse_sample).collect(),
        };
        let interval = metrics.sum("thalweg_metrics_interval_seconds").unwrap_or(0.0);
        let age_max = STALE_METRICS_MIN_AGE.as_secs_f64().max(STALE_METRICS_MIN_PUBLISH_INTERVALS * interval);
        let is_new = SystemTime::now().duration_since(taken_at).is_ok_and(|age| age.as_secs_f64() <= age_max);
        is_new.then_some(metrics)
    }

    /// Computes the metrics from the log files, which works while another process has them open.
    fn from_logs(broker: &ReadOnlyBroker) -> Result<Self> {
        let mut metrics = MetricsSnapshot::default();
        metrics.add("thalweg_up", &[], 0.0);
        let topics = broker.topics()?;
        let (mut partitions, mut all_bytes) = (0, 0);
        for topic in &topics {
            let (mut records, mut bytes) = (0, 0);
            for number in 0..topic.partitions() {
                let partition = broker.partition(&TopicPartition::new(topic.name(), number))?;
                partition.check_end()?;
                records += partition.high_watermark()?;
                bytes += partition.size()?;
            }
            (partitions, all_bytes) = (partitions + topic.partitions(), all_bytes + bytes);
            let labels = [("topic", topic.name())];
            metrics.add("kafka_server_brokertopicmetrics_messagesin_total", &labels, records as f64);
            metrics.add("kafka_log_log_size", &labels, bytes as f64);
        }
        metrics.add("kafka_controller_kafkacontroller_globaltopiccount", &[], topics.len() as f64);
        metrics.add("kafka_server_replicamanager_partitioncount", &[], f64::from(partitions));
        metrics.add("thalweg_possible_losses", &[], broker.possible_losses().len() as f64);
        metrics.add("thalweg_store_bytes", &[], all_bytes as f64);
        for group in &broker.describe_groups()? {
            metrics.add_group(group);
        }
        for group in &broker.describe_share_groups()? {
            metrics.add_queue(group);
        }
        Ok(metrics)
    }

    fn add_group(&mut self, group: &GroupDescription) {
        let name = group.listing.group.as_str();
        self.add("kafka_consumergroup_members", &[("consumergroup", name)], group.members.len() as f64);
        for (topic, lag) in group.lag_by_topic() {
            self.add("kafka_consumergroup_lag", &[("consumergroup", name), ("topic", topic)], lag as f64);
        }
    }

    fn add_queue(&mut self, group: &ShareGroupDescription) {
        let name = group.listing.group.as_str();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        if group.backlog().is_none() {
            return self.add("thalweg_unavailable", &[("kind", "group"), ("name", name)], 1.0);
        }
        for topic in group.topics() {
            let labels = [("group", name), ("topic", topic.topic)];
            let age = topic.oldest.map_or(0.0, |since| (now - since as f64 / 1000.0).max(0.0));
            self.add("thalweg_queue_backlog", &labels, topic.backlog.unwrap_or(0) as f64);
            self.add("thalweg_queue_in_hand", &labels, topic.locked_records as f64);
            self.add("thalweg_queue_oldest_seconds", &labels, age);
        }
    }

    fn add(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        let labels = labels.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned())).collect();
        self.samples.push(Sample { name: name.to_owned(), labels, value });
    }

    pub(crate) fn samples_named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Sample> {
        self.samples.iter().filter(move |sample| sample.name == name)
    }

    /// Returns the sum of all samples with this name, or `None` if there are none.
    pub(crate) fn sum(&self, name: &str) -> Option<f64> {
        self.samples_named(name).map(|sample| sample.value).reduce(|a, b| a + b)
    }
}

/// Parses a line of Prometheus' text format, such as `name{label="value"} 1.5`.
fn parse_sample(line: &str) -> Option<Sample> {
    let end = line.find(['{', ' '])?;
    let (name, mut rest) = line.split_at(end);
    if name.is_empty() || name.starts_with('#') {
        return None;
    }
    let mut labels = Vec::new();
    while let Some(label) = rest.strip_prefix(['{', ',']) {
        let (name, text) = label.split_once("=\"")?;
        let (mut value, mut characters) = (String::new(), text.chars());
        loop {
            match characters.next()? {
                '"' => break,
                '\\' => value.push(match characters.next()? {
                    'n' => '\n',
                    other => other,
                }),
                other => value.push(other),
            }
        }
        labels.push((name.to_owned(), value));
        rest = characters.as_str();
    }
    let value = rest.strip_prefix('}').unwrap_or(rest).trim().parse().ok()?;
    Some(Sample { name: name.to_owned(), labels, value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prometheus_lines_parse_and_malformed_lines_are_skipped() {
        let labels =
            |labels: &[(&str, &str)]| labels.iter().map(|(a, b)| ((*a).into(), (*b).into())).collect::<Vec<_>>();
        let sample = parse_sample(r#"a_b{x="1 \"}\\\n",y=""} 2.5"#).unwrap();
        assert_eq!(sample, Sample { name: "a_b".into(), labels: labels(&[("x", "1 \"}\\\n"), ("y", "")]), value: 2.5 });
        assert_eq!(parse_sample("n 7").unwrap(), Sample { name: "n".into(), labels: Vec::new(), value: 7.0 });
        for line in ["", "# HELP n x", "n", "n{", "n{a", "n{a=\"b", "n{a=\"b\\", "n x"] {
            assert_eq!(parse_sample(line), None, "{line}");
        }
    }
}
