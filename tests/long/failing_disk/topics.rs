//! The session's steps that create, alter and delete topics.

use thalweg::TopicConfig;
use thalweg::simulation::Background;

use super::model::{Presence, TopicModel};
use super::session::FaultSession;

impl FaultSession<'_> {
    pub(crate) fn create_offsets_topic(&mut self) {
        self.step(|session| {
            session
                .call_with_retry("create the offsets topic", |broker| Background::of(broker).create_offsets_topic(1));
        });
    }

    pub(crate) fn create(&mut self, name: &str, partitions: i32, config: TopicConfig, visible_is_durable: bool) {
        self.step(|session| {
            if session.open.is_none() {
                return;
            }
            let topic = TopicModel {
                presence: Presence::Maybe,
                counts: vec![partitions],
                configs: vec![config.clone()],
                visible_is_durable,
                logs: vec![Default::default(); partitions as usize],
            };
            session.model.topics.insert(name.to_owned(), topic);
            if session
                .call_with_retry("create a topic", |broker| broker.create_topic(name, partitions, config.clone()))
                .is_some()
            {
                session.topic(name).presence = Presence::Yes;
            }
        });
    }

    pub(crate) fn alter(&mut self, name: &str, config: TopicConfig) {
        self.step(|session| {
            if !session.has_topic(name) {
                return;
            }
            let before = session.broker().unwrap().topic(name).unwrap().config().clone();
            let topic = session.topic(name);
            topic.visible_is_durable = false;
            topic.configs.push(config.clone());
            if session.call_with_retry("alter a topic", |broker| broker.alter_topic(name, config.clone())).is_some() {
                session.topic(name).configs = vec![config];
            } else if *session.broker().unwrap().topic(name).unwrap().config() != before {
                session.violations.push("alter_topic failed, but the settings have changed".to_owned());
            }
        });
    }

    pub(crate) fn create_partitions(&mut self, name: &str, count: i32) {
        self.step(|session| {
            if !session.has_topic(name) {
                return;
            }
            let before = session.broker().unwrap().topic(name).unwrap().partitions();
            session.topic(name).counts.push(count);
            if session.call_with_retry("create partitions", |broker| broker.create_partitions(name, count)).is_some() {
                let topic = session.topic(name);
                topic.counts = vec![count];
                topic.logs.resize_with(count as usize, Default::default);
            } else if session.broker().unwrap().topic(name).unwrap().partitions() != before {
                session.violations.push("create_partitions failed, but the partition count has changed".to_owned());
            }
        });
    }

    pub(crate) fn delete(&mut self, name: &str) {
        self.step(|session| {
            if !session.has_topic(name) {
                return;
            }
            session.wait_for_acks_now();
            session.topic(name).presence = Presence::Maybe;
            if session.call_with_retry("delete a topic", |broker| broker.delete_topic(name)).is_some() {
                session.topic(name).presence = Presence::No;
            }
        });
    }
}
