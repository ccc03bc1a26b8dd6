//! The questions that an application can ask about the fixture, and the comparison of their answers.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;

use thalweg::admin::{GroupDescription, TopicDescription};
use thalweg::queue::{JobBrowser, JobState, JobStatus};
use thalweg::{
    Broker, ErrorKind, FetchOptions, IsolationLevel, Offset, Partition, ReadOnlyBroker, Result, TopicPartition,
};

use super::fixture::{Fixture, PARTITIONS, QUEUES};

/// The value of the records that are sent while the item is away. They are checked separately, because a send may fail.
pub(crate) const LATE: &str = "late";

/// The answer to each question, or the error's message.
#[derive(Debug, Default)]
pub(crate) struct Answers(BTreeMap<String, std::result::Result<String, String>>);

/// Asks the questions for which `Broker` and `ReadOnlyBroker` have methods of the same name.
macro_rules! ask_either_broker {
    ($answers:ident, $broker:ident) => {
        for (topic, number) in PARTITIONS {
            let name = TopicPartition::new(topic, number);
            $answers
                .add(format!("records of {name}"), $broker.partition(&name).and_then(|partition| content(&partition)));
            $answers.add(format!("settings of {topic}"), $broker.topic(topic).map(settings));
        }
        for group in ["readers", "ledger"] {
            $answers.add(format!("offsets of {group}"), $broker.group(group).map(committed_offsets));
        }
        $answers.add("dead letters".to_owned(), $broker.dead_letters("jobs").map(|letters| letters.len()));
        let schema = $broker.schemas().find(b"id").map(|schema| format!("{schema:?}"));
        $answers.0.insert("schema".to_owned(), schema.map_err(|error| error.to_string()));
    };
}

impl Answers {
    pub(crate) fn of_broker(broker: &Broker, fixture: &Fixture) -> Self {
        let mut answers = Answers::default();
        ask_either_broker!(answers, broker);
        answers.ask_browser(&broker.browse_jobs(), fixture);
        for (name, queue) in QUEUES.map(|name| (name, broker.queue(name))) {
            let queue = || queue.as_ref().map_err(Clone::clone);
            answers.add(format!("length of {name}"), queue().and_then(|queue| queue.len()));
            answers.add(format!("pause of {name}"), queue().and_then(|queue| queue.is_paused()));
            for (_, job, id) in fixture.jobs.iter().filter(|(queue, ..)| *queue == name) {
                answers.add(format!("status of {job}"), queue().and_then(|queue| queue.status(*id)).map(status));
            }
        }
        for key in ["window", "future"] {
            let pushed = broker.queue("jobs").and_then(|queue| queue.job("duplicate").unique(key).push().wait());
            answers.add(format!("holder of the key {key}"), pushed.map(|pushed| pushed.id));
        }
        answers
    }

    pub(crate) fn of_directory(data: &Path, fixture: &Fixture) -> Self {
        let (mut answers, broker) = (Answers::default(), ReadOnlyBroker::open(data).unwrap());
        ask_either_broker!(answers, broker);
        answers.add("groups".to_owned(), broker.groups().map(|groups| groups.len()));
        if let Ok(browser) = broker.browse_jobs() {
            answers.ask_browser(&browser, fixture);
        }
        answers
    }

    fn ask_browser(&mut self, browser: &JobBrowser, fixture: &Fixture) {
        let names = browser.queues().map(|queues| queues.into_iter().map(|queue| queue.name).collect::<Vec<_>>());
        self.add("queues".to_owned(), names);
        for (queue, job, id) in &fixture.jobs {
            self.add(format!("listed status of {job}"), browser.job(queue, *id).map(|job| job.status.name()));
        }
        for state in [JobState::Waiting, JobState::Retrying, JobState::Scheduled, JobState::Dead] {
            self.add(format!("{state:?} jobs"), browser.page("jobs", state, None, 100).map(|page| page.jobs.len()));
        }
        self.add("recurring jobs".to_owned(), browser.recurring_jobs("jobs").map(|entries| entries.len()));
    }

    fn add(&mut self, question: String, answer: Result<impl Debug>) {
        let answer = match answer {
            Ok(answer) => Ok(format!("{answer:?}")),
            // These errors claim that something does not exist, so they are answers.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::UnknownTopicOrPartition { .. } | ErrorKind::GroupIdNotFound { .. }
                ) =>
            {
                Ok(error.to_string())
            }
            Err(error) => Err(error.to_string()),
        };
        self.0.insert(question, answer);
    }

    /// Describes the answers that are not errors and differ from the `expected` ones.
    pub(crate) fn wrong<'a>(&'a self, expected: &'a Answers) -> impl Iterator<Item = String> + 'a {
        self.0.iter().filter_map(|(question, answer)| {
            let (found, expected) = (answer.as_ref().ok()?, expected.0.get(question));
            (Some(answer) != expected).then(|| format!("{question}: {found} instead of {expected:?}"))
        })
    }

    pub(crate) fn error(&self, question: &str) -> Option<&String> {
        self.0.get(question)?.as_ref().err()
    }

    pub(crate) fn first_error(&self) -> Option<String> {
        self.0.keys().find_map(|question| Some(format!("{question}: {}", self.error(question)?)))
    }
}

/// Returns the offset and the value of each committed record.
pub(crate) fn records(partition: &Partition) -> Result<Vec<(Offset, String)>> {
    let options = FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted);
    let (mut next, mut found) = (partition.log_start()?, Vec::new());
    loop {
        let records = partition.fetch(next, &options)?.decode(true)?;
        let text = |value: &[u8]| String::from_utf8_lossy(value).trim_end().to_owned();
        found.extend(records.iter().map(|record| (record.offset(), text(record.value().unwrap()))));
        if std::mem::replace(&mut next, records.next_offset()) == next {
            return Ok(found);
        }
    }
}

/// Returns the last offset of each value. Values are also keys, so compaction does not change the result.
fn content(partition: &Partition) -> Result<BTreeMap<String, Offset>> {
    Ok(records(partition)?
        .into_iter()
        .filter(|(_, value)| value != LATE)
        .map(|(offset, value)| (value, offset))
        .collect())
}

/// Leaves out the time of a retry, whose rounding depends on how often the simulated clock was read.
fn status(status: JobStatus) -> String {
    match status {
        JobStatus::Retrying { attempts, last_failure, .. } => format!("retrying after {attempts}: {last_failure:?}"),
        status => format!("{status:?}"),
    }
}

fn settings(topic: TopicDescription) -> impl Debug {
    let mut settings = topic.config().to_properties();
    settings.retain(|(key, _)| *key != "retention.ms"); // a topic without its file deletes nothing, and the report says so
    (topic.partitions(), settings)
}

fn committed_offsets(group: GroupDescription) -> Vec<(String, Option<Offset>)> {
    let offsets = group.offsets.into_iter();
    offsets.map(|offset| (offset.partition.to_string(), offset.committed.map(|committed| committed.offset()))).collect()
}
