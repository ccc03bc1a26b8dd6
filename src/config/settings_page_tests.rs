//! The generator of the manual's settings page, and a test that the page matches the key tables.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use super::broker::settings::BROKER_KEYS;
use super::consumer::settings::CONSUMER_KEYS;
use super::keys::SettingKey;
use super::producer::settings::PRODUCER_KEYS;
use super::server::{SERVER_KEYS, ServerConfig};
use super::share::settings::SHARE_CONSUMER_KEYS;
use super::topic::settings::TOPIC_KEYS;
use super::{BrokerConfig, ConsumerConfig, ProducerConfig, ShareConsumerConfig, TopicConfig};

const RENEW: &str = "THALWEG_RENEW";

const INTRODUCTION: &str = "\
# Settings

Set a key with its setter on the type above its table, or as text with `from_properties`. The documentation of the setter explains
what the key does. `group.consumer.migration.policy` has no setter, because it has only one value.

Keys marked *no effect* are accepted for compatibility with Kafka, and change nothing in a local broker. \"max\" stands for
9223372036854775807, which means no limit.
";

const FOOT: &str = "
[`BrokerConfig`]: ../config/broker/settings.rs
[`ConsumerConfig`]: ../config/consumer/settings.rs
[`ProducerConfig`]: ../config/producer/settings.rs
[`ShareConsumerConfig`]: ../config/share/settings.rs
[`TopicConfig`]: ../config/topic/settings.rs
";

/// Extra information that the page shows for a key, beyond its row in the key table.
enum KeyNote {
    /// The effective default of a key that is not set by default.
    Default(String),
    Remark(&'static str),
}

const NO_EFFECT: KeyNote = KeyNote::Remark("*no effect*");

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    let text = |text: &str| KeyNote::Default(text.to_owned());
    let millis = |time: Duration| KeyNote::Default(format!("`{}`", time.as_millis()));

    let notes = [("compression.lz4.level", NO_EFFECT), ("errors.deadletterqueue.group.enable", NO_EFFECT)];
    add_section(&mut page, "Topics", "[`TopicConfig`]", TOPIC_KEYS, &TopicConfig::new(), &notes);

    let notes = [("group.consumer.regex.refresh.interval.ms", NO_EFFECT), ("offsets.commit.timeout.ms", NO_EFFECT)];
    add_section(&mut page, "Brokers", "[`BrokerConfig`]", BROKER_KEYS, &BrokerConfig::new(), &notes);

    let producer = ProducerConfig::new();
    let notes = [
        ("enable.idempotence", text("`true` if `acks` and `retries` allow it")),
        ("delivery.timeout.ms", millis(producer.get_delivery_timeout())),
        ("transaction.timeout.ms", millis(producer.get_transaction_timeout())),
        ("client.id", text("generated")),
        ("transaction.two.phase.commit.enable", KeyNote::Remark("true is rejected with a `transactional.id`")),
        ("compression.lz4.level", NO_EFFECT),
        ("max.in.flight.requests.per.connection", NO_EFFECT),
        ("partitioner.availability.timeout.ms", NO_EFFECT),
        ("partitioner.rack.aware", NO_EFFECT),
        ("metadata.max.age.ms", NO_EFFECT),
        ("metadata.max.idle.ms", NO_EFFECT),
        ("client.rack", NO_EFFECT),
    ];
    add_section(&mut page, "Producers", "[`ProducerConfig`]", PRODUCER_KEYS, &producer, &notes);

    let consumer = ConsumerConfig::new();
    let notes = [
        ("client.id", text("generated")),
        ("group.remote.assignor", text("the first of `group.consumer.assignors`")),
        ("partition.assignment.strategy", text("`range,cooperative-sticky`")),
        ("session.timeout.ms", millis(consumer.get_session_timeout())),
        ("heartbeat.interval.ms", millis(consumer.get_heartbeat_interval())),
        ("enable.auto.commit", text("`true` with a `group.id`")),
        ("allow.auto.create.topics", NO_EFFECT),
        ("request.timeout.ms", NO_EFFECT),
        ("metadata.max.age.ms", NO_EFFECT),
        ("share.acknowledgement.mode", KeyNote::Remark("rejected here, use a share consumer")),
        ("share.acquire.mode", KeyNote::Remark("rejected here, use a share consumer")),
    ];
    add_section(&mut page, "Consumers", "[`ConsumerConfig`]", CONSUMER_KEYS, &consumer, &notes);

    let notes = [
        ("max.poll.interval.ms", KeyNote::Remark("the time limit of a `Delivery`, and so of a queue's jobs")),
        ("share.record.lock.duration.ms", KeyNote::Remark("the time limit of the records of a `poll`")),
        ("errors.deadletterqueue.topic.name", text("`dlq.<group.id>`")),
    ];
    let (title, config) = ("Share consumers and queues", "[`ShareConsumerConfig`]");
    add_section(&mut page, title, config, SHARE_CONSUMER_KEYS, &ShareConsumerConfig::new(), &notes);

    let notes = [("num.network.threads", text("one per core, at most 8"))];
    // This is not a link, because the link would be broken without the feature.
    let config = "`server::ServerConfig`, with the feature `server`";
    add_section(&mut page, "Servers", config, SERVER_KEYS, &ServerConfig::new(), &notes);
    page + FOOT
}

fn add_section<C>(
    page: &mut String,
    title: &str,
    config: &str,
    keys: &[SettingKey<C>],
    defaults: &C,
    notes: &[(&str, KeyNote)],
) {
    for (name, _) in notes {
        assert!(keys.iter().any(|key| key.name == *name), "{title}: there is no key {name}");
    }
    write!(page, "\n## {title}\n\n{config}\n\n| key | default | values |\n|---|---|---|\n").unwrap();
    for SettingKey { name, get, range, .. } in keys {
        let note = notes.iter().find(|(key, _)| key == name).map(|(_, note)| note);
        let default = match (get(defaults).filter(|default| !default.is_empty()), note) {
            (Some(default), _) => format!("`{default}`"),
            (None, Some(KeyNote::Default(default))) => default.clone(),
            (None, _) => "not set".to_owned(),
        };
        let remark = if let Some(KeyNote::Remark(remark)) = note { format!("; {remark}") } else { String::new() };
        let row = format!("| `{name}` | {default} | {}{remark} |", range.replace('|', "\\|"));
        writeln!(page, "{}", row.replace(&i64::MAX.to_string(), "max").replace("`max`", "max")).unwrap();
    }
}

#[test]
fn settings_page_of_manual_matches_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/manual/settings.md");
    if std::env::var_os(RENEW).is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    let is_same = std::fs::read_to_string(&path).unwrap() == page();
    assert!(is_same, "{} is out of date: run this test with {RENEW}=1 to regenerate it", path.display());
}
