//! The check that every setting varies between runs, or has a reason why it does not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use thalweg::scheduler::Simulation;

use super::choose_retry_backoff;
use crate::models::buffers::{AWAITED, RELEASED};
use crate::models::topics::{CHANGING, STABLE};
use crate::plan::Plan;
use crate::process::lock;
use crate::world::Scenario;

const TOPICS: &str = "Topics";
const BROKERS: &str = "Brokers";
const PRODUCERS: &str = "Producers";
const CONSUMERS: &str = "Consumers";
const SHARE_GROUPS: &str = "Share consumers and queues";

const ONE_CALL: &str = "It validates the arguments of one call, so no schedule or fault can change the result.";
const ONLY_A_NAME: &str = "It is a name, which changes no decision.";
const TOO_LARGE: &str = "Its minimum exceeds what a run uses. A `Cap` shrinks the segments of internal topics instead.";
const CONNECTIONS: &str = "It concerns connections or S3, which the main search does not use.";
const NEEDS_C: &str = "The codec needs a C compiler, which the simulation does without.";
const NO_EXPIRY: &str =
    "The actors use their state until the run ends, and it must not expire early, even after a jump of the clock.";
const ACKNOWLEDGEMENTS: &str =
    "The models require durable acknowledgements (D23). `tests/engine` covers the weaker modes.";

/// The settings that do not vary, by the section of the manual's page, with the reason.
const EXEMPT: &[(&str, &[&str], &str)] = &[
    (TOPICS, &["segment.bytes"], "Its minimum exceeds what a run writes. `internal.segment.bytes` overrides it."),
    (TOPICS, &["compression.zstd.level"], NEEDS_C),
    (TOPICS, &["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"], ONE_CALL),
    (TOPICS, &["on.corruption"], "It applies to corruption that no crash can cause (D14)."),
    (TOPICS, &["retention.share.hold"], "The engine sets it on the topics of the queue."),
    (BROKERS, &["sync.barrier"], "It chooses a system call of macOS, which the simulated disk replaces."),
    (BROKERS, &["metrics.file", "metrics.interval.ms"], "The file only reports, and no model reads it."),
    (BROKERS, &["local.socket.enable", "local.socket.max.connections", "local.socket.request.max.bytes"], CONNECTIONS),
    (BROKERS, &["local.socket.timeout.ms", "replica.s3.endpoint", "replica.s3.region"], CONNECTIONS),
    (
        BROKERS,
        &["replica.s3.allow.http", "replica.s3.instance.credentials", "replica.s3.request.timeout.ms"],
        CONNECTIONS,
    ),
    (BROKERS, &["replica.url"], "`lifecycle` sets it in the runs that have a replica."),
    (
        BROKERS,
        &["replica.restore.if.missing"],
        "`lifecycle` makes the call that it stands for, so that it can interrupt it.",
    ),
    (BROKERS, &["group.max.session.timeout.ms", "group.consumer.max.session.timeout.ms"], ONE_CALL),
    (BROKERS, &["group.consumer.max.heartbeat.interval.ms", "offset.metadata.max.bytes"], ONE_CALL),
    (BROKERS, &["transaction.max.timeout.ms"], ONE_CALL),
    (BROKERS, &["share.coordinator.state.topic.durability"], ACKNOWLEDGEMENTS),
    (BROKERS, &["share.coordinator.state.topic.segment.bytes"], TOO_LARGE),
    (BROKERS, &["producer.id.expiration.ms", "transactional.id.expiration.ms"], NO_EXPIRY),
    (BROKERS, &["group.consumer.migration.policy"], "It has one value."),
    (PRODUCERS, &["max.request.size"], ONE_CALL),
    (PRODUCERS, &["compression.zstd.level"], NEEDS_C),
    (PRODUCERS, &["max.in.flight.requests.per.connection"], CONNECTIONS),
    (PRODUCERS, &["client.id"], ONLY_A_NAME),
    (
        PRODUCERS,
        &["partitioner.ignore.keys", "partitioner.adaptive.partitioning.enable"],
        "The actors name the partition, because the model must know the log of a record whose send has failed.",
    ),
    (CONSUMERS, &["client.id", "client.rack"], ONLY_A_NAME),
    (
        CONSUMERS,
        &["auto.offset.reset"],
        "The model requires the group to read every record. The late group of a buffer has the default.",
    ),
    (CONSUMERS, &["exclude.internal.topics"], "No actor reads an internal topic through a consumer."),
    (SHARE_GROUPS, &["client.id"], ONLY_A_NAME),
    (SHARE_GROUPS, &["share.auto.offset.reset"], "The models require the group to deliver every record."),
    (SHARE_GROUPS, &["share.renew.acknowledge.enable", "queue.result.max.bytes"], ONE_CALL),
    (SHARE_GROUPS, &["errors.deadletterqueue.copy.record.enable"], "A redrive needs the copy."),
    (SHARE_GROUPS, &["share.partition.max.waiting.records"], "Its minimum exceeds the jobs of a run."),
    (SHARE_GROUPS, &["share.topic.order"], "The engine sets it for the topics of a queue's priorities."),
];

type Key = (&'static str, &'static str);

/// Returns each key of the manual's page, with its section.
fn documented_keys() -> BTreeSet<Key> {
    let sections = include_str!("../../../../src/manual/settings.md").split("\n## ");
    let sections = sections.filter_map(|text| text.split_once('\n'));
    let sections = sections.filter(|(name, _)| [TOPICS, BROKERS, PRODUCERS, CONSUMERS, SHARE_GROUPS].contains(name));
    let keys_of = |(name, text): (&'static str, &'static str)| {
        text.lines().filter_map(move |line| Some((name, line.strip_prefix("| `")?.split_once('`')?.0)))
    };
    sections.flat_map(keys_of).collect()
}

/// Returns one of each kind of configuration that the actors of a run create.
fn draw_configs(plan: &Plan) -> Vec<(&'static str, Vec<(&'static str, String)>)> {
    let limits = plan.fetch_limits();
    vec![
        (TOPICS, plan.topic_settings(STABLE).config().to_properties()),
        (TOPICS, plan.topic_settings(CHANGING).config().to_properties()),
        (TOPICS, plan.buffer_config(RELEASED).to_properties()),
        (TOPICS, plan.buffer_config(AWAITED).to_properties()),
        (BROKERS, plan.broker_config(true).to_properties()),
        (PRODUCERS, plan.producer_config(&[Plan::weaker_producer_setting()]).to_properties()),
        (PRODUCERS, plan.transactional_config("id").to_properties()),
        (CONSUMERS, plan.consumer_config(&limits, Vec::new()).to_properties()),
        (CONSUMERS, plan.consumer_config(&limits, plan.member_settings("group", 0)).to_properties()),
        (SHARE_GROUPS, plan.share_consumer_config("group").to_properties()),
        (SHARE_GROUPS, plan.worker_config(choose_retry_backoff(), plan.times.job_timeout).to_properties()),
    ]
}

/// Returns the keys that have more than one value in 200 plans. A key that is not set has the value `None`.
fn varied_keys(keys: &BTreeSet<Key>) -> BTreeSet<Key> {
    let configs = Arc::new(Mutex::new(Vec::new()));
    let drawn = Arc::clone(&configs);
    let draw = move || (0..200).for_each(|_| lock(&drawn).extend(draw_configs(&Plan::choose(&Scenario::default()))));
    assert_eq!(Simulation::new(0).run(draw).failure, None);
    let mut values = BTreeMap::<Key, BTreeSet<Option<String>>>::new();
    for (section, properties) in lock(&configs).iter() {
        for key in keys.iter().filter(|key| key.0 == *section) {
            let value = properties.iter().find(|(name, _)| *name == key.1).map(|(_, value)| value.clone());
            values.entry(*key).or_default().insert(value);
        }
    }
    values.into_iter().filter(|(_, values)| 1 < values.len()).map(|(key, _)| key).collect()
}

#[test]
fn each_setting_varies_or_has_a_reason() {
    let keys = documented_keys();
    let fixed = &keys - &varied_keys(&keys);
    let exempt = EXEMPT.iter().flat_map(|(section, keys, _)| keys.iter().map(|key| (*section, *key))).collect();
    assert_eq!(&fixed - &exempt, BTreeSet::new(), "vary these in settings.rs, or give a reason in EXEMPT");
    assert_eq!(&exempt - &fixed, BTreeSet::new(), "these vary or do not exist, so remove them from EXEMPT");
}
