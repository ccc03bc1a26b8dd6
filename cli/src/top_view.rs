//! The screen layout of `thalweg top`.

use std::collections::{BTreeMap, HashMap};
use std::ops::Add;
use std::time::{Duration, SystemTime};

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Table};

use crate::cli::GlobalOptions;
use crate::hint::hint;
use crate::numbers::{MetricsSnapshot, Sample};
use crate::text::DisplayBytes;
use crate::units::{age_text, bytes_text, count_text, pluralize};

/// The terminal width from which tables are shown side by side. Below `NARROW_LAYOUT_THRESHOLD_COLUMNS`, each table shows only two
/// columns.
const WIDE_LAYOUT_MIN_COLUMNS: u16 = 120;
const NARROW_LAYOUT_THRESHOLD_COLUMNS: u16 = 50;

const MESSAGES_IN_METRIC: &str = "kafka_server_brokertopicmetrics_messagesin_total";
const LOG_FLUSH_METRIC: &str = "kafka_log_logflushstats_logflushrateandtimems";

/// The state of the screen: the latest metrics, and the rates since the previous snapshot.
pub(crate) struct TopView {
    directory: String,
    metrics: MetricsSnapshot,
    /// Records per second for each topic.
    record_rates_by_topic: HashMap<String, f64>,
    /// Bytes per second over all topics.
    byte_rate: Option<f64>,
    /// The error from the last refresh, if it failed.
    error_message: Option<String>,
    alert_style: Style,
    /// The tables of topics, groups and queues.
    tables: [TopTable; 3],
}

/// One table on the screen, with the most important rows first.
#[derive(Default)]
struct TopTable {
    title: &'static str,
    column_titles: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl TopView {
    pub(crate) fn new(common: &GlobalOptions, metrics: MetricsSnapshot) -> Self {
        let has_colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let mut view = TopView {
            directory: escape_for_terminal(&common.dir.to_string_lossy()),
            metrics,
            record_rates_by_topic: HashMap::new(),
            byte_rate: None,
            error_message: None,
            alert_style: if has_colours { Style::new().fg(Color::Red).bold() } else { Style::new().bold() },
            tables: Default::default(),
        };
        view.tables = [view.topics_table(), view.groups_table(), view.queues_table()];
        view
    }

    pub(crate) fn update(&mut self, metrics: MetricsSnapshot) {
        self.error_message = None;
        let elapsed = metrics.taken_at.duration_since(self.metrics.taken_at).unwrap_or(Duration::from_secs(1)); // the clock was set back
        if elapsed.is_zero() {
            return; // the broker has published nothing new
        }
        let per_second = |now: f64, before: f64| ((now - before) / elapsed.as_secs_f64()).max(0.0);
        let before: HashMap<_, _> = self
            .metrics
            .samples_named(MESSAGES_IN_METRIC)
            .map(|sample| (sample.label("topic").to_owned(), sample.value))
            .collect();
        let rate = |sample: &Sample| {
            let topic = sample.label("topic");
            let before = before.get(topic).copied().unwrap_or(0.0);
            (topic.to_owned(), per_second(sample.value, before))
        };
        self.record_rates_by_topic = metrics.samples_named(MESSAGES_IN_METRIC).map(rate).collect();
        let bytes = |metrics: &MetricsSnapshot| metrics.sum("kafka_server_brokertopicmetrics_bytesin_total");
        self.byte_rate = bytes(&metrics).zip(bytes(&self.metrics)).map(|(now, before)| per_second(now, before));
        self.metrics = metrics;
        self.tables = [self.topics_table(), self.groups_table(), self.queues_table()];
    }

    pub(crate) fn show_error(&mut self, reason: String) {
        self.error_message = Some(escape_for_terminal(&reason));
    }

    pub(crate) fn draw(&self, frame: &mut Frame<'_>) {
        let summary = self.summary();
        let [head, above, below] = Layout::vertical([
            Constraint::Length(1),
            Constraint::Length(summary.len() as u16 + 1),
            Constraint::Fill(1),
        ])
        .areas(frame.area());
        let age = SystemTime::now().duration_since(self.metrics.taken_at).unwrap_or_default().as_secs_f64();
        let title = format!(" thalweg top   {}   {} ago   q quits", self.directory, age_text(age));
        frame.render_widget(Paragraph::new(title).reversed(), head);
        frame.render_widget(Paragraph::new(summary), above);
        let requested = self.tables.each_ref().map(|table| table.rows.len().max(1) as u16 + 2);
        let areas = if frame.area().width < WIDE_LAYOUT_MIN_COLUMNS {
            Layout::vertical(allocate_table_heights(below.height, requested).map(Constraint::Length)).areas(below)
        } else {
            let [left, right] = Layout::horizontal([Constraint::Fill(1); 2]).spacing(4).areas(below);
            let rows = allocate_table_heights(right.height, [0, requested[1], requested[2]]);
            let [_, groups, queues] = Layout::vertical(rows.map(Constraint::Length)).areas(right);
            [left, groups, queues]
        };
        for (table, area) in self.tables.iter().zip(areas) {
            table.draw(frame, area);
        }
    }

    fn summary(&self) -> Vec<Line<'static>> {
        let metrics = &self.metrics;
        let get = |name: &str| metrics.sum(name).unwrap_or(0.0);
        if let Some(error_message) = &self.error_message {
            return vec![Line::styled(error_message.clone(), self.alert_style)];
        }
        let mut store = format!(
            "{}, {}, {}",
            pluralize(get("kafka_controller_kafkacontroller_globaltopiccount") as u64, "topic"),
            pluralize(get("kafka_server_replicamanager_partitioncount") as u64, "partition"),
            bytes_text(get("thalweg_store_bytes") as u64)
        );
        if let Some(max) = metrics.sum("thalweg_store_max_bytes") {
            store += &format!(" of {}", bytes_text(max as u64));
        }
        let mut lines = vec![Line::from(store)];
        let closed = get("kafka_server_replicamanager_offlinereplicacount");
        if 0.0 < closed {
            let text = format!(
                "{} offline; run {} for the reason",
                pluralize(closed as u64, "partition"),
                escape_for_terminal(&hint("verify"))
            );
            lines.push(Line::styled(text, self.alert_style));
        }
        let unavailable: Vec<_> = metrics
            .samples_named("thalweg_unavailable")
            .map(|sample| format!("{} {}", sample.label("kind"), sample.label("name")))
            .collect();
        if !unavailable.is_empty() {
            let text = format!("unavailable: {}", escape_for_terminal(&unavailable.join(", ")));
            lines.push(Line::styled(text, self.alert_style));
        }
        let records: f64 = self.record_rates_by_topic.values().sum();
        let mut rate = format!("{} records/s in", count_text(records));
        if let Some(bytes) = self.byte_rate {
            rate += &format!(", {}/s", bytes_text(bytes as u64));
        }
        lines.push(Line::from(rate));
        lines.push(Line::from(match metrics.application {
            Some(process) => format!("application running, process {process}"),
            None if metrics.is_from_running_broker => "application running, read from thalweg.prom".to_owned(),
            None => "no application answers; these figures are read from the logs".to_owned(),
        }));
        if !metrics.is_from_running_broker {
            return lines;
        }
        let sync = |quantile: &str| {
            let found = metrics.samples_named(LOG_FLUSH_METRIC).find(|sample| sample.label("quantile") == quantile);
            found.map_or(0.0, |sample| sample.value)
        };
        let syncs = format!("sync latency: median {:.1} ms, p99 {:.1} ms", sync("0.50"), sync("0.99"));
        lines.push(Line::from(syncs));
        let cleaner = if get("thalweg_cleaner_running") == 0.0 { "idle" } else { "running" };
        let cleaner = format!("cleaner {cleaner}, recovery took {:.1} s", get("thalweg_recovery_seconds"));
        let mut last = vec![Span::from(cleaner)];
        let (failed, cut) =
            (get("kafka_log_logcleanermanager_uncleanable_partitions_count"), get("thalweg_recovery_cut_bytes"));
        if 0.0 < cut {
            last.push(Span::from(format!(", {} truncated", bytes_text(cut as u64))));
        }
        if 0.0 < failed {
            last.push(Span::styled(
                format!(", cannot compact {}", pluralize(failed as u64, "partition")),
                self.alert_style,
            ));
        }
        lines.push(Line::from(last));
        for mirror in metrics.samples_named("thalweg_mirror_backlog") {
            let failing = metrics.samples_named("thalweg_mirror_failing").find(|sample| sample.labels == mirror.labels);
            let text = format!(
                "mirror {} has a backlog of {}",
                escape_for_terminal(mirror.label("mirror")),
                count_text(mirror.value)
            );
            lines.push(match failing.is_some_and(|sample| 0.0 < sample.value) {
                true => Line::styled(text + ", and cannot reach its cluster", self.alert_style),
                false => Line::from(text),
            });
        }
        lines
    }

    fn metric_values_by_labels<'a>(&'a self, name: &'a str) -> HashMap<&'a [(String, String)], f64> {
        self.metrics.samples_named(name).map(|sample| (sample.labels.as_slice(), sample.value)).collect()
    }

    fn topics_table(&self) -> TopTable {
        let sizes = self.metric_values_by_labels("kafka_log_log_size");
        let size = |topic: &Sample| sizes.get(topic.labels.as_slice()).copied().unwrap_or(0.0);
        let rate = |topic: &str| self.record_rates_by_topic.get(topic).copied().unwrap_or(0.0);
        let topics = self.metrics.samples_named(MESSAGES_IN_METRIC).map(|sample| {
            let topic = sample.label("topic");
            (
                (rate(topic), size(sample)),
                vec![
                    escape_for_terminal(topic),
                    count_text(rate(topic)),
                    count_text(sample.value),
                    bytes_text(size(sample) as u64),
                ],
            )
        });
        TopTable {
            title: "TOPIC",
            column_titles: &["RECORDS/S", "RECORDS", "SIZE"],
            rows: sort_rows_descending(topics),
        }
    }

    fn groups_table(&self) -> TopTable {
        let all = self.metrics.samples_named("kafka_consumergroup_members");
        let known: HashMap<_, _> = all.map(|sample| (sample.label("consumergroup"), sample.value)).collect();
        let members = |group: &str| known.get(group).copied().unwrap_or(0.0);
        let groups = self.metrics.samples_named("kafka_consumergroup_lag").map(|sample| {
            let (group, topic) = (sample.label("consumergroup"), sample.label("topic"));
            (
                (sample.value, 0.0),
                vec![
                    escape_for_terminal(group),
                    escape_for_terminal(topic),
                    count_text(members(group)),
                    count_text(sample.value),
                ],
            )
        });
        TopTable { title: "GROUP", column_titles: &["TOPIC", "MEMBERS", "LAG"], rows: sort_rows_descending(groups) }
    }

    fn queues_table(&self) -> TopTable {
        // The metrics have a sample for each topic of a queue, and so for each priority.
        let by_queue = |name: &str, combine: fn(f64, f64) -> f64| {
            let mut values = BTreeMap::<String, f64>::new();
            for sample in self.metrics.samples_named(name) {
                let value = values.entry(sample.label("group").to_owned()).or_default();
                *value = combine(*value, sample.value);
            }
            values
        };
        let [backlogs, acquired] =
            ["thalweg_queue_backlog", "thalweg_queue_in_hand"].map(|name| by_queue(name, f64::add));
        let ages = by_queue("thalweg_queue_oldest_seconds", f64::max);
        let queues = backlogs.iter().filter(|(name, _)| !name.starts_with("redrive.")).map(|(name, &backlog)| {
            let oldest = ages.get(name).copied().unwrap_or(0.0);
            let age = if backlog == 0.0 { String::new() } else { age_text(oldest) };
            // The logs also show the deliveries of a killed application as acquired.
            let running = acquired.get(name).copied().filter(|_| self.metrics.is_from_running_broker).unwrap_or(0.0);
            ((oldest, backlog), vec![escape_for_terminal(name), count_text(backlog), count_text(running), age])
        });
        TopTable {
            title: "QUEUE",
            column_titles: &["BACKLOG", "RUNNING", "OLDEST JOB"],
            rows: sort_rows_descending(queues),
        }
    }
}

/// Sorts rows by their keys in descending order.
fn sort_rows_descending(rows: impl Iterator<Item = ((f64, f64), Vec<String>)>) -> Vec<Vec<String>> {
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by(|(a, _), (b, _)| b.partial_cmp(a).unwrap_or(std::cmp::Ordering::Equal));
    rows.into_iter().map(|(_, row)| row).collect()
}

fn escape_for_terminal(text: &str) -> String {
    DisplayBytes { bytes: text.as_bytes(), escape_control_chars: true }.to_string()
}

/// Divides `height` evenly among three tables. No table gets more lines than it requests, and the surplus goes to the
/// others.
fn allocate_table_heights(height: u16, requested: [u16; 3]) -> [u16; 3] {
    let mut given = [0; 3];
    for _ in 0..height {
        let least = (0..3).filter(|index| given[*index] < requested[*index]).min_by_key(|index| given[*index]);
        match least {
            Some(index) => given[index] += 1,
            None => break,
        }
    }
    given
}

impl TopTable {
    fn draw(&self, frame: &mut Frame<'_>, area: Rect) {
        let is_shown = |column: usize| {
            NARROW_LAYOUT_THRESHOLD_COLUMNS <= area.width || column == 0 || column == self.column_titles.len()
        };
        let mut head = vec![Cell::from(self.title)];
        let names = self.column_titles.iter().enumerate().filter(|(index, _)| is_shown(index + 1));
        head.extend(names.map(|(_, name)| Cell::from(Line::from(*name).right_aligned())));
        let available_rows = usize::from(area.height.saturating_sub(2)); // minus the header and the gap between tables
        let hidden = self.rows.len().saturating_sub(available_rows);
        let shown = if hidden == 0 { self.rows.len() } else { available_rows.saturating_sub(1).max(1) };
        let mut rows: Vec<_> = self
            .rows
            .iter()
            .take(shown)
            .map(|row| {
                let cells = row.iter().enumerate().filter(|(index, _)| is_shown(*index)).map(|(index, cell)| {
                    let line = Line::from(cell.clone());
                    Cell::from(if index == 0 { line } else { line.right_aligned() })
                });
                Row::new(cells)
            })
            .collect();
        if self.rows.is_empty() {
            rows.push(Row::new(["none"]));
        } else if 0 < hidden {
            rows.push(Row::new([format!("and {} more", self.rows.len() - shown)]));
        }
        let first = if area.width < NARROW_LAYOUT_THRESHOLD_COLUMNS { 1 } else { 2 };
        let widths = [first, 1, 1, 1].map(Constraint::Fill).into_iter().take(head.len());
        frame.render_widget(Table::new(rows, widths).header(Row::new(head).bold()), area);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_has_one_row_and_runs_jobs_only_while_the_application_runs() {
        let rows = |is_from_running_broker| {
            let samples = [("mails", 2.0), ("__priority-high.mails", 1.0)].into_iter().flat_map(|(topic, value)| {
                let labels = vec![("group".to_owned(), "mails".to_owned()), ("topic".to_owned(), topic.to_owned())];
                ["backlog", "in_hand", "oldest_seconds"].map(|name| Sample {
                    name: format!("thalweg_queue_{name}"),
                    labels: labels.clone(),
                    value,
                })
            });
            let metrics =
                MetricsSnapshot { is_from_running_broker, samples: samples.collect(), ..MetricsSnapshot::default() };
            TopView::new(&GlobalOptions { dir: "data".into(), json: false, wait: None }, metrics).queues_table().rows
        };
        assert_eq!(rows(true), [["mails", "3", "3", "2 s"]]);
        assert_eq!(rows(false), [["mails", "3", "0", "2 s"]]);
    }

    #[test]
    fn no_table_gets_more_rows_than_it_requests() {
        assert_eq!(allocate_table_heights(10, [3, 4, 20]), [3, 4, 3]);
        assert_eq!(allocate_table_heights(100, [3, 4, 20]), [3, 4, 20]);
        assert_eq!(allocate_table_heights(0, [3, 4, 20]), [0, 0, 0]);
    }
}
