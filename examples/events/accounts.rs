//! An event-sourced service with typed records.
//!
//! One transaction appends an event to the topic `events` and writes the account's new state to
//! the compacted topic `accounts`. Each start rebuilds the in-memory table from that topic.

use std::{collections::HashMap, error::Error, path::Path};

use serde::{Deserialize, Serialize};
use thalweg::typed::{self, Record};
use thalweg::{Broker, CleanupPolicy, ConsumerConfig, IsolationLevel, ProducerConfig, TopicConfig};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Serialize)]
enum Event {
    Opened,
    Deposited(u64),
    Withdrawn(u64),
    Closed,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Account {
    balance: u64,
}

struct Bank {
    broker: Broker,
    events: typed::Producer<str, Event>,
    states: typed::Producer<str, Account>,
    table: HashMap<String, Account>,
}

impl Bank {
    fn open(dir: &Path) -> Result<Self> {
        let broker = Broker::open(dir)?;
        broker.create_topic_if_missing("events", 1, TopicConfig::new().cleanup_policy(CleanupPolicy::Keep))?;
        broker.create_topic_if_missing("accounts", 1, TopicConfig::new().cleanup_policy(CleanupPolicy::Compact))?;
        let producer = broker.producer(ProducerConfig::new().transactional_id("bank"))?;
        // This aborts any open transaction of an earlier producer, which would end the rebuild early.
        producer.init_transactions()?;

        let config = ConsumerConfig::new().isolation_level(IsolationLevel::ReadCommitted);
        let mut consumer: typed::Consumer<str, Account> = broker.consumer(config)?.json();
        let ends = consumer.assign_from_beginning("accounts")?;
        let mut table = HashMap::new();
        while let Some(records) = consumer.poll_until(&ends)? {
            for record in &records {
                let id = record.key().ok_or("a state has no key")?;
                match record.value() {
                    Some(account) => table.insert(id.to_owned(), *account),
                    None => table.remove(id), // a tombstone
                };
            }
        }
        consumer.close()?;
        // Clones of a producer share its transaction.
        Ok(Self { broker, events: producer.clone().json(), states: producer.json(), table })
    }

    /// Checks an event, stores it with the new state, and then updates the table.
    fn apply(&mut self, id: &str, event: Event) -> Result<()> {
        let balance = match (&event, self.table.get(id)) {
            (Event::Opened, None) => Some(0),
            (Event::Opened, Some(_)) => return Err("the account exists".into()),
            (_, None) => return Err("no such account".into()),
            (Event::Deposited(sum), Some(old)) => {
                Some(old.balance.checked_add(*sum).ok_or("the balance is too large")?)
            }
            (Event::Withdrawn(sum), Some(old)) => Some(old.balance.checked_sub(*sum).ok_or("insufficient funds")?),
            (Event::Closed, Some(_)) => None,
        };
        let state = balance.map(|balance| Account { balance });
        self.events.begin_transaction()?;
        if let Err(error) = self.write(id, &event, state.as_ref()) {
            self.events.abort_transaction()?;
            return Err(error.into());
        }
        match state {
            Some(account) => self.table.insert(id.to_owned(), account),
            None => self.table.remove(id),
        };
        Ok(())
    }

    fn write(&self, id: &str, event: &Event, state: Option<&Account>) -> thalweg::Result<()> {
        self.events.send(Record::new("events", event).key(id))?.detach(); // the commit reports failures
        match state {
            Some(account) => self.states.send(Record::new("accounts", account).key(id))?.detach(),
            None => self.states.send(Record::tombstone("accounts", id))?.detach(),
        }
        self.events.commit_transaction()
    }
}

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut bank = Bank::open(dir.path())?;
    bank.apply("alice", Event::Opened)?;
    bank.apply("alice", Event::Deposited(100))?;
    bank.apply("alice", Event::Withdrawn(30))?;
    assert!(bank.apply("alice", Event::Withdrawn(500)).is_err());
    bank.apply("bob", Event::Opened)?;
    bank.apply("bob", Event::Closed)?;
    bank.broker.close()?;

    let bank = Bank::open(dir.path())?;
    assert_eq!(bank.table, HashMap::from([("alice".to_owned(), Account { balance: 70 })]));
    println!("rebuilt {:?}", bank.table);
    Ok(bank.broker.close()?)
}
