//! The figures of a whole directory at one time.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use thalweg::admin::{GroupDescription, PossibleLoss, RefusedWrites, TopicDescription};
use thalweg::queue::{JobBrowser, QueueSummary, ShareGroupDescription};
use thalweg::{Connection, ErrorKind, ReadOnlyBroker, TopicPartition};

use crate::misses::Misses;
use crate::numbers::MetricsSnapshot;
use crate::refusals::refused_writes;
use crate::replica_status::ReplicaStatus;
use crate::ui::http::{Refusal, Result};

/// The largest number of problems that a snapshot keeps.
const PROBLEMS_MAX: usize = 50;

/// The file that exists only while the directory is closed.
const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";

/// The process that has the directory open.
#[derive(Clone)]
pub(in crate::ui) struct Application {
    pub(super) connection: Arc<Connection>,
    pub(in crate::ui) process_id: u32,
    /// The summary of its recovery, followed by the findings.
    pub(in crate::ui) recovery: Vec<String>,
    pub(in crate::ui) replica: Option<ReplicaStatus>,
    pub(in crate::ui) misses: Misses,
    pub(in crate::ui) refused: Option<RefusedWrites>,
}

/// How much of the directory a snapshot covers. Only the first ones of a large, closed directory are incomplete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::ui) enum Progress {
    Nothing,
    TopicNames,
    Queues,
    Complete,
}

#[derive(Clone)]
pub(in crate::ui) struct Snapshot {
    pub(in crate::ui) progress: Progress,
    pub(in crate::ui) application: Option<Application>,
    pub(in crate::ui) queues: Vec<QueueSummary>,
    /// The backlog of each queue, unless it is unknown.
    backlogs: BTreeMap<String, u64>,
    pub(in crate::ui) groups: BTreeMap<String, GroupSummary>,
    pub(in crate::ui) topics: BTreeMap<String, TopicSummary>,
    pub(in crate::ui) store_bytes: u64,
    pub(in crate::ui) store_max_bytes: Option<u64>,
    /// The parts of the directory that cannot be read or written.
    pub(in crate::ui) problems: Vec<String>,
    /// Whether an application has accepted a connection but failed a request, as one of another release does.
    pub(super) has_application_failed: bool,
    /// Whether the directory's last owner has ended without closing it.
    pub(in crate::ui) was_killed: bool,
    reader: Result<Arc<ReadOnlyBroker>, String>,
    jobs: Result<JobBrowser, String>,
    stored_groups: BTreeMap<String, GroupDescription>,
    stored_share_groups: BTreeMap<String, ShareGroupDescription>,
    /// When the directory's entries last changed, which every open and close of a broker does.
    directory_changed_at: Option<SystemTime>,
    /// Whether no broker had the directory open. Its content then stays the same until its entries change.
    pub(super) is_closed_cleanly: bool,
    pub(super) finished_at: Instant,
    /// How long reading it took.
    pub(super) cost: Duration,
}

#[derive(Clone, Default)]
pub(in crate::ui) struct GroupSummary {
    /// `None` for a share group.
    pub(in crate::ui) members: Option<u64>,
    pub(in crate::ui) lag: u64,
    /// Whether `lag` lacks a partition that cannot be read.
    pub(in crate::ui) is_unavailable: bool,
    pub(in crate::ui) topics: Vec<String>,
}

#[derive(Clone, Default)]
pub(in crate::ui) struct TopicSummary {
    /// The number of records that were ever appended.
    pub(in crate::ui) appended: u64,
    pub(in crate::ui) bytes: u64,
    /// Whether the figures are unknown, because a part of the topic cannot be read.
    pub(in crate::ui) is_unavailable: bool,
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|metadata| metadata.modified()).ok()
}

/// Splits a recovery report into lines. Those about routine work join the summary, because they are no sign of damage.
fn summary_and_findings(report: &str) -> Vec<String> {
    let is_routine = |line: &&str| {
        line.starts_with("removed: ")
            || line.starts_with("adopted: ")
            || line.ends_with("bytes restored from the journal")
            || line.starts_with("discarded an incomplete write")
    };
    // Every page shows the possible losses that are still on record.
    let mut lines = report.lines().map(str::trim).filter(|line| !line.starts_with("possible loss"));
    let summary = Vec::from_iter(lines.next().into_iter().chain(lines.clone().filter(is_routine))).join("; ");
    let findings = lines.filter(|line| !is_routine(line)).take(PROBLEMS_MAX).map(str::to_owned);
    std::iter::once(summary).chain(findings).collect()
}

impl Snapshot {
    pub(super) fn empty() -> Self {
        let unread = || "The directory has not been read.".to_owned();
        Snapshot {
            progress: Progress::Nothing,
            backlogs: BTreeMap::new(),
            application: None,
            queues: Vec::new(),
            groups: BTreeMap::new(),
            topics: BTreeMap::new(),
            store_bytes: 0,
            store_max_bytes: None,
            problems: Vec::new(),
            has_application_failed: false,
            was_killed: false,
            reader: Err(unread()),
            jobs: Err(unread()),
            stored_groups: BTreeMap::new(),
            stored_share_groups: BTreeMap::new(),
            directory_changed_at: None,
            is_closed_cleanly: false,
            finished_at: Instant::now(),
            cost: Duration::ZERO,
        }
    }

    /// Reads the possible losses that are on record now.
    pub(in crate::ui) fn possible_losses(&self) -> Vec<PossibleLoss> {
        self.reader.as_ref().map(|reader| reader.possible_losses()).unwrap_or_default()
    }

    /// Asks for the process and its recovery each time, because a connection moves on to a restarted application.
    pub(super) fn from_connection(path: &Path, connection: Arc<Connection>) -> thalweg::Result<Option<Self>> {
        let (started, jobs) = (Instant::now(), connection.browse_jobs());
        let recovery = summary_and_findings(&connection.recovery_report()?);
        let (process_id, replica) = (connection.owner_process_id().unwrap_or(0), ReplicaStatus::of(&connection)?);
        let metrics = MetricsSnapshot::from_connection(&connection)?;
        let (misses, refused) = (Misses::of(&connection, &metrics)?, refused_writes(&connection, &metrics)?);
        let application = Application { process_id, connection, recovery, replica, misses, refused };
        if !metrics.is_from_running_broker {
            return Ok(None); // the connection has moved on to a command
        }
        let queues = match jobs.queues() {
            Err(error) if !error.is_storage() => return Err(error),
            queues => queues,
        };
        let mut snapshot = Snapshot {
            store_bytes: metrics.sum("thalweg_store_bytes").unwrap_or(0.0) as u64,
            store_max_bytes: metrics.sum("thalweg_store_max_bytes").map(|bytes| bytes as u64),
            reader: ReadOnlyBroker::open(path).map(Arc::new).map_err(|error| error.to_string()),
            jobs: Ok(jobs),
            application: Some(application),
            ..Snapshot::empty()
        };
        snapshot.queues = snapshot.check(queues).unwrap_or_default();
        for sample in &metrics.samples {
            let (value, topic) = (sample.value as u64, sample.label("topic"));
            match sample.name.as_str() {
                "kafka_server_brokertopicmetrics_messagesin_total" => snapshot.topic_mut(topic).appended = value,
                "kafka_log_log_size" => snapshot.topic_mut(topic).bytes = value,
                "kafka_consumergroup_members" => {
                    snapshot.group_mut(sample.label("consumergroup")).members = Some(value)
                }
                "kafka_consumergroup_lag" => snapshot.add_lag(sample.label("consumergroup"), topic, value),
                "thalweg_queue_backlog" => snapshot.add_lag(sample.label("group"), topic, value),
                "thalweg_unavailable" => {
                    let (kind, name) = (sample.label("kind"), sample.label("name"));
                    match kind {
                        "topic" => snapshot.topic_mut(name).is_unavailable = true,
                        _ => snapshot.group_mut(name).is_unavailable = true,
                    }
                    snapshot.add_problem(&format!("The {kind} {name} cannot be read completely."));
                }
                "kafka_server_replicamanager_offlinereplicacount" if 0 < value => {
                    snapshot.problems.push(format!("Partitions that reject new records: {value}."));
                }
                _ => {}
            }
        }
        Ok(Some(snapshot.finish(started)))
    }

    /// Reads as much as it can, and lists the rest as problems. `publish_part` gets the incomplete snapshots on the way.
    pub(super) fn from_files(path: &Path, is_owner_killed: bool, publish_part: impl Fn(&Snapshot)) -> Self {
        let (started, mut snapshot) =
            (Instant::now(), Snapshot { directory_changed_at: modification_time(path), ..Snapshot::empty() });
        // A change within the same tick of the file system's clock would not show in the modification time.
        let is_settled = |time: SystemTime| time.elapsed().is_ok_and(|age| Duration::from_secs(2) < age);
        snapshot.is_closed_cleanly =
            path.join(CLEAN_SHUTDOWN_FILE).is_file() && snapshot.directory_changed_at.is_some_and(is_settled);
        snapshot.was_killed = is_owner_killed;
        snapshot.reader = snapshot.check(ReadOnlyBroker::open(path).map(Arc::new));
        let reader = match snapshot.reader.clone() {
            Ok(reader) => reader,
            Err(problem) => return Snapshot { jobs: Err(problem), ..snapshot }.finish(started),
        };
        let names = snapshot.check(reader.topic_names()).unwrap_or_default();
        let unknown = TopicSummary { appended: 0, bytes: 0, is_unavailable: true };
        let with_names = |part: Snapshot, progress| Snapshot {
            topics: names.iter().map(|name| (name.clone(), unknown.clone())).collect(),
            progress,
            ..part.finish(started)
        };
        publish_part(&with_names(snapshot.clone(), Progress::TopicNames));
        let measure = |name: &String| reader.topic(name).and_then(|topic| measure_topic(&reader, &topic));
        let sizes = std::thread::scope(|scope| {
            let measure_all = || Vec::from_iter(names.iter().map(measure));
            let measuring = std::thread::Builder::new().spawn_scoped(scope, measure_all);
            snapshot.jobs = snapshot.check(reader.browse_jobs());
            let queues = snapshot.jobs.as_ref().map_or(Ok(Vec::new()), JobBrowser::queues);
            snapshot.queues = snapshot.check(queues).unwrap_or_default();
            snapshot.read_share_groups(&reader);
            publish_part(&with_names(snapshot.clone(), Progress::Queues));
            snapshot.read_consumer_groups(&reader);
            measuring.ok().and_then(|thread| thread.join().ok()).unwrap_or_else(measure_all)
        });
        for (name, size) in names.iter().zip(sizes) {
            *snapshot.topic_mut(name) = snapshot.check(size).unwrap_or_else(|_| unknown.clone());
        }
        snapshot.store_bytes = snapshot.topics.values().map(|topic| topic.bytes).sum();
        snapshot.finish(started)
    }

    /// Records that the files were read because the application has failed a request.
    pub(super) fn with_application_error(mut self, error: &thalweg::Error) -> Self {
        if !matches!(error.kind(), ErrorKind::NotRunning { .. } | ErrorKind::Closed) {
            let problem = format!("An application has the directory open, but a request to it has failed: {error}");
            self.problems.insert(0, problem);
        }
        Snapshot { has_application_failed: true, ..self }
    }

    fn read_consumer_groups(&mut self, reader: &ReadOnlyBroker) {
        for group in self.check(reader.describe_groups()).unwrap_or_default() {
            let name = group.listing.group.clone();
            self.group_mut(&name).members = Some(0); // stored members have ended with their process
            group.lag_by_topic().for_each(|(topic, lag)| self.add_lag(&name, topic, lag));
            self.stored_groups.insert(name, group);
        }
    }

    /// Returns the offsets of all consumer groups, if they were read from the directory.
    pub(in crate::ui) fn stored_offsets(&self) -> impl Iterator<Item = (&str, &thalweg::admin::GroupOffset)> {
        self.stored_groups
            .iter()
            .flat_map(|(name, group)| group.offsets.iter().map(move |offset| (name.as_str(), offset)))
    }

    fn read_share_groups(&mut self, reader: &ReadOnlyBroker) {
        for group in self.check(reader.describe_share_groups()).unwrap_or_default() {
            let name = group.listing.group.clone();
            group.topics().for_each(|topic| self.add_lag(&name, topic.topic, topic.backlog.unwrap_or(0)));
            self.group_mut(&name).is_unavailable = group.backlog().is_none();
            self.stored_share_groups.insert(name, group);
        }
    }

    fn finish(mut self, started: Instant) -> Self {
        for group in self.groups.values_mut() {
            group.is_unavailable |=
                group.topics.iter().any(|topic| self.topics.get(topic).is_some_and(|it| it.is_unavailable));
        }
        let backlog = |queue: &QueueSummary| {
            Some((queue.name.clone(), self.groups.get(&queue.name).filter(|it| !it.is_unavailable)?.lag))
        };
        self.backlogs = self.queues.iter().filter_map(backlog).collect();
        let queues: HashSet<_> = self.queues.iter().map(|queue| queue.name.as_str()).collect();
        let is_internal = |name: &str, group: &GroupSummary| match group.members {
            Some(_) => name.starts_with("__") || name.starts_with("thalweg-mirror-"),
            None => name.starts_with("redrive.") || queues.contains(name),
        };
        self.groups.retain(|name, group| !is_internal(name, group));
        (self.progress, self.finished_at, self.cost) = (Progress::Complete, Instant::now(), started.elapsed());
        self
    }

    /// Returns the backlog of a queue as the metrics have it. If they lack it, the queue's own counts are a lower bound.
    pub(in crate::ui) fn backlog(&self, queue: &QueueSummary) -> u64 {
        self.backlogs.get(&queue.name).copied().unwrap_or(queue.waiting + queue.running + queue.retrying)
    }

    fn check_progress(&self, needed: Progress) -> Result<()> {
        if self.progress < needed { Err(Refusal::unread()) } else { Ok(()) }
    }

    /// Lists an error as a problem.
    fn check<T>(&mut self, result: thalweg::Result<T>) -> Result<T, String> {
        result.map_err(|error| error.to_string()).inspect_err(|problem| self.add_problem(problem))
    }

    fn add_problem(&mut self, problem: &str) {
        if self.problems.len() < PROBLEMS_MAX && !self.problems.iter().any(|known| known == problem) {
            self.problems.push(problem.to_owned());
        }
    }

    /// Returns whether `name` is that of a queue. The queues are sorted by name.
    pub(in crate::ui) fn is_queue(&self, name: &str) -> bool {
        self.queues.binary_search_by(|queue| queue.name.as_str().cmp(name)).is_ok()
    }

    pub(in crate::ui) fn is_topic_unavailable(&self, name: &str) -> bool {
        self.topics.get(name).is_some_and(|topic| topic.is_unavailable)
    }

    fn topic_mut(&mut self, name: &str) -> &mut TopicSummary {
        self.topics.entry(name.to_owned()).or_default()
    }

    fn group_mut(&mut self, name: &str) -> &mut GroupSummary {
        self.groups.entry(name.to_owned()).or_default()
    }

    fn add_lag(&mut self, group: &str, topic: &str, lag: u64) {
        let group = self.group_mut(group);
        group.lag += lag;
        if group.topics.last().is_none_or(|last| last != topic) {
            group.topics.push(topic.to_owned());
        }
    }

    /// Returns false if the application has ended, or if another process has used the closed directory.
    pub(super) fn is_current(&self, path: &Path) -> bool {
        match &self.application {
            Some(application) => application.connection.owner_process_id() == Some(application.process_id),
            None => self.directory_changed_at == modification_time(path),
        }
    }

    /// Returns whether a broker may have recovered the directory between `earlier` and this snapshot.
    pub(super) fn may_have_recovered_since(&self, earlier: &Snapshot) -> bool {
        match (&self.application, &earlier.application) {
            // In a container, each run can have the same process id. The summary of a recovery includes its duration.
            (Some(now), Some(then)) => now.process_id != then.process_id || now.recovery != then.recovery,
            _ => self.directory_changed_at != earlier.directory_changed_at,
        }
    }

    pub(in crate::ui) fn reader(&self) -> Result<&ReadOnlyBroker> {
        self.check_progress(Progress::TopicNames)?;
        self.reader.as_deref().map_err(Refusal::failed)
    }

    pub(in crate::ui) fn jobs(&self) -> Result<&JobBrowser> {
        self.check_progress(Progress::Queues)?;
        self.jobs.as_ref().map_err(Refusal::failed)
    }

    pub(in crate::ui) fn connection(&self) -> Option<&Connection> {
        self.application.as_ref().map(|application| &*application.connection)
    }

    /// Describes a consumer group, or returns `None` if there is none with this name.
    pub(in crate::ui) fn consumer_group(&self, name: &str) -> Result<Option<GroupDescription>> {
        self.check_progress(Progress::Complete)?;
        let Some(connection) = self.connection() else {
            let mut group = self.stored_groups.get(name).cloned();
            if group.is_none() && !self.problems.is_empty() {
                // The list of all groups may have failed.
                group = if_group_exists(self.reader()?.group(name))?.filter(|it| it.listing.protocol_type != "share");
            }
            group.iter_mut().for_each(|group| group.members.clear());
            return Ok(group);
        };
        Ok(if_group_exists(connection.group(name))?.filter(|group| group.listing.protocol_type != "share"))
    }

    pub(in crate::ui) fn share_group(&self, name: &str) -> Result<Option<ShareGroupDescription>> {
        match (self.connection(), self.stored_share_groups.get(name)) {
            (Some(connection), _) => if_group_exists(connection.share_group(name)),
            (None, None) if !self.problems.is_empty() => if_group_exists(self.reader()?.share_group(name)),
            (None, stored) => Ok(stored.cloned()),
        }
    }
}

fn if_group_exists<T>(result: thalweg::Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => Ok(None),
        result => Ok(Some(result?)),
    }
}

fn measure_topic(reader: &ReadOnlyBroker, topic: &TopicDescription) -> thalweg::Result<TopicSummary> {
    let mut summary = TopicSummary::default();
    for number in 0..topic.partitions() {
        let partition = reader.partition(&TopicPartition::new(topic.name(), number))?;
        partition.check_end()?;
        summary.appended += partition.high_watermark()?.unsigned_abs();
        summary.bytes += partition.size()?;
    }
    Ok(summary)
}
