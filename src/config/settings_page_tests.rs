//! The manual's page of settings is made of the tables of keys.

use std::fmt::Write;
use std::path::Path;

use super::broker_settings::BROKER_KEYS;
use super::consumer_settings::CONSUMER_KEYS;
use super::keys::Key;
use super::producer_settings::PRODUCER_KEYS;
use super::server_settings::{SERVER_KEYS, ServerConfig};
use super::share_settings::SHARE_CONSUMER_KEYS;
use super::topic_settings::TOPIC_KEYS;
use super::{BrokerConfig, ConsumerConfig, ProducerConfig, ShareConsumerConfig, TopicConfig};

const RENEW: &str = "THALWEG_RENEW";

fn page() -> String {
    let mut page = "\
# Settings

This page lists every key with its default and the values that it takes.

Each key has a setter in the type above its table, whose documentation says what the setting does. `from_properties` reads the keys
as text, for example from a file. Durations are milliseconds and sizes are bytes.
"
    .to_owned();
    add(&mut page, "Topics", "TopicConfig", TOPIC_KEYS, &TopicConfig::new());
    add(&mut page, "Brokers", "BrokerConfig", BROKER_KEYS, &BrokerConfig::new());
    add(&mut page, "Producers", "ProducerConfig", PRODUCER_KEYS, &ProducerConfig::new());
    add(&mut page, "Consumers", "ConsumerConfig", CONSUMER_KEYS, &ConsumerConfig::new());
    add(
        &mut page,
        "Share consumers and queues",
        "queue::ShareConsumerConfig",
        SHARE_CONSUMER_KEYS,
        &ShareConsumerConfig::new(),
    );
    add(&mut page, "Servers", "server::ServerConfig", SERVER_KEYS, &ServerConfig::new());
    page
}

fn add<C>(page: &mut String, title: &str, config: &str, keys: &[Key<C>], defaults: &C) {
    // A link would lead nowhere without the feature.
    let config =
        if config.starts_with("server") { format!("`{config}`") } else { format!("[`{config}`](crate::{config})") };
    write!(page, "\n## {title}\n\n{config}\n\n| key | default | values |\n|---|---|---|\n").unwrap();
    for Key { name, get, range, .. } in keys {
        let default = get(defaults).filter(|default| !default.is_empty());
        let default = default.map_or("not set".to_owned(), |default| format!("`{default}`"));
        writeln!(page, "| `{name}` | {default} | {} |", range.replace('|', "\\|")).unwrap();
    }
}

#[test]
fn the_page_of_settings_has_what_the_tables_say() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/manual/settings.md");
    if std::env::var_os(RENEW).is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    let is_same = std::fs::read_to_string(&path).unwrap() == page();
    assert!(is_same, "{} is not up to date: run this test with {RENEW}=1, which writes it", path.display());
}
