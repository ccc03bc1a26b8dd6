//! Share groups after a power cut: accepted records are not redelivered, and all other existing records are delivered.

use std::collections::BTreeSet;
use std::time::Duration;

use thalweg::queue::{AcknowledgementMode, ShareConsumer, ShareConsumerConfig};
use thalweg::{Broker, FetchOptions, Offset, TopicPartition};

use super::campaign::search;
use super::model::WorkloadModel;
use super::workload_kind::WorkloadKind;

/// Creates a share consumer with limits so high that no record is dead-lettered or held back.
pub(crate) fn member(broker: &Broker, topics: &[&str], count: usize) -> ShareConsumer {
    let config = ShareConsumerConfig::new()
        .group_id("workers")
        .share_acknowledgement_mode(AcknowledgementMode::Explicit)
        .share_delivery_count_limit(i16::MAX.into())
        .share_partition_max_record_locks(100_000)
        .errors_deadletterqueue_topic_name("")
        .max_poll_records(count);
    let mut member = broker.share_consumer(config).unwrap();
    member.subscribe(topics).unwrap();
    member
}

/// Compares the records that the group receives after a power cut at `at` with its acknowledgements. The last `new`
/// records of each partition were sent after the cut, and must be delivered even if their offsets were accepted before
/// it.
pub(crate) fn check(at: usize, model: &WorkloadModel, broker: &Broker, new: Offset) -> Result<(), String> {
    let delivered = delivered(broker);
    for topic in broker.topics().iter().filter(|topic| !topic.is_internal()) {
        for number in 0..topic.partitions() {
            let name = TopicPartition::new(topic.name(), number);
            let end = broker.partition(&name).unwrap().log_end().unwrap() - new;
            let accepted = |matches_event: &dyn Fn(&super::model::CallSpan) -> bool| -> BTreeSet<Offset> {
                let log = model.log_at(at, &name);
                let accepted = log.iter().flat_map(|log| &log.accepted).filter(|(event, _)| matches_event(event));
                accepted.map(|(_, offset)| *offset).filter(|offset| *offset < end).collect()
            };
            let (must_be_done, may_be_done) =
                (accepted(&|event| event.is_done(at)), accepted(&|event| event.has_begun(at)));
            for offset in existing(broker, &name) {
                let is_delivered = delivered.contains(&(name.clone(), offset));
                if is_delivered && must_be_done.contains(&offset) {
                    return Err(format!("{name}: record {offset} was accepted, but is delivered again"));
                }
                if !is_delivered && !may_be_done.contains(&offset) {
                    return Err(format!(
                        "{name}: record {offset} was not accepted, but is not delivered; recovered log end \
                         {end}, {new} new records"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Records in the model that every existing record that is no longer delivered counts as accepted from now on.
pub(crate) fn record_accepted(model: &mut WorkloadModel, broker: &Broker) {
    let delivered = delivered(broker);
    for topic in &mut model.topics {
        for number in 0..topic.logs.len() {
            let name = topic.partition(number);
            let done =
                existing(broker, &name).into_iter().filter(|offset| !delivered.contains(&(name.clone(), *offset)));
            topic.logs[number].accepted = done.map(|offset| (super::model::CallSpan::ALWAYS, offset)).collect();
        }
    }
}

/// Returns all records that the group still delivers. They are released again.
fn delivered(broker: &Broker) -> BTreeSet<(TopicPartition, Offset)> {
    let topics = broker.topics();
    let names: Vec<_> = topics.iter().filter(|topic| !topic.is_internal()).map(|topic| topic.name()).collect();
    if names.is_empty() {
        return BTreeSet::new();
    }
    let records = member(broker, &names, 100_000).poll(Duration::ZERO).unwrap();
    records.iter().map(|record| (record.topic_partition().clone(), record.offset())).collect()
}

fn existing(broker: &Broker, name: &TopicPartition) -> Vec<Offset> {
    let partition = broker.partition(name).unwrap();
    let (mut next, mut found) = (partition.log_start().unwrap(), Vec::new());
    while next < partition.log_end().unwrap() {
        let records = partition.fetch(next, &FetchOptions::new()).unwrap().decode(true).unwrap();
        found.extend(records.iter().map(|record| record.offset()));
        next = records.next_offset().max(next + 1);
    }
    found
}

#[test]
fn share_group_redelivers_exactly_the_unaccepted_records_after_a_power_cut() {
    search(super::env_number(super::SEED, 1), super::cuts() as usize / 6, WorkloadKind::ShareGroup, None).unwrap();
}
