//! Reproducible power cuts and disk failures, for testing applications.
//!
//! A [`SimulatedDisk`] records which data was written and which was synced. A broker on such a disk uses a real directory. A
//! [`Cut`] describes the state of that directory after a power cut at a given moment, and writes that state to another directory.
//!
//! ```
//! use thalweg::simulation::{Cut, SimulatedDisk, Survival};
//! use thalweg::{Broker, BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let (data, after) = (dir.path().join("data"), dir.path().join("after"));
//! let disk = SimulatedDisk::new();
//! let broker = disk.open_broker(&data, BrokerConfig::new())?;
//! broker.create_topic("orders", 1, TopicConfig::new())?;
//! let producer = broker.producer(ProducerConfig::new())?;
//! let sent = producer.send(ProducerRecord::new("orders", "two pears"))?.wait()?;
//!
//! // Cut the power here. Acknowledged records must survive, whatever happens to unsynced data.
//! let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
//! disk.cut(&cut).write(&data, &after)?;
//! let broker = Broker::open(&after)?;
//! let partition = broker.partition(&TopicPartition::new("orders", 0))?;
//! let records = partition.fetch(sent.offset, &Default::default())?.decode(true)?;
//! assert_eq!(records.iter().next().map(|record| record.value()), Some(Some(&b"two pears"[..])));
//! # Ok(())
//! # }
//! ```
//!
//! A simulated broker has no background threads, so a repeated test performs the same operations in the same order. The
//! test runs background tasks through [`Background`] instead. The broker uses the manually advanced
//! [`SimulatedDisk::clock`].
//!
//! [`MockConsumer`] is for testing how an application processes records, without setting up a broker or waiting.
//! [`TestBroker`] is for testing delayed, retried and recurring jobs without sleeping.
//!
//! The simulation does not model the kernel's actual write ordering, which makes most of the simulated outcomes
//! unlikely in practice. It also does not model devices that acknowledge a sync without storing the data.

mod background;
mod mock_consumer;
mod scripted_assignor;
mod test_broker;
mod world;

use std::path::Path;

#[cfg(feature = "_scheduler")]
#[doc(hidden)]
pub use crate::sys::{Attempt, Observer, kill_socket, lose_connections};
pub use crate::sys::{
    Cut, Fault, Held, Operation, OperationKind, SimulatedClock, SimulatedDisk, Survival, Survived, SyncPoint,
};
pub use background::Background;
pub use mock_consumer::MockConsumer;
pub use test_broker::TestBroker;

use crate::broker::{self, Broker};
use crate::config::BrokerConfig;
use crate::error::Result;
use crate::replica::{Host, Replica, open_broker};
use crate::sync::Arc;
use crate::sys::IoContext;

impl SimulatedDisk {
    /// Opens a data directory on this disk. The broker has no background threads; run its tasks through [`Background`].
    ///
    /// # Errors
    ///
    /// The same as for [`Broker::open_with`].
    pub fn open_broker(&self, directory: impl AsRef<Path>, config: BrokerConfig) -> Result<Broker> {
        self.open_broker_in_mode(directory.as_ref(), config, broker::BackgroundMode::Manual)
    }

    /// Opens the absolute path `directory` with all background threads and the system's clock, which is virtual in a simulation.
    #[cfg(feature = "_scheduler")]
    #[doc(hidden)]
    pub fn open_broker_with_threads(&self, directory: &Path, config: BrokerConfig) -> Result<Broker> {
        config.check()?;
        let host = Host { clock: Arc::new(crate::clock::SystemClock), ..self.host() };
        open_broker(directory, &host, config, broker::BackgroundMode::Threads)
    }

    /// Like [`open_broker_with_threads`](Self::open_broker_with_threads), with a socket, which is in memory in a simulation.
    #[cfg(feature = "_scheduler")]
    #[doc(hidden)]
    pub fn open_broker_with_socket(&self, directory: &Path, config: BrokerConfig) -> Result<Broker> {
        let broker = self.open_broker_with_threads(directory, config)?;
        broker.attach(Box::new(crate::ipc_broker::IpcListener::start(&broker, directory)));
        Ok(broker)
    }

    /// Like [`ReadOnlyBroker::open_with`](crate::ReadOnlyBroker::open_with), on this disk.
    #[cfg(feature = "_scheduler")]
    #[doc(hidden)]
    pub fn open_read_only(&self, directory: &Path, config: &BrokerConfig) -> Result<broker::ReadOnlyBroker> {
        broker::ReadOnlyBroker::open_on(Arc::new(self.clone()), directory, config)
    }

    /// Like [`verify`](crate::verify()), on this disk.
    #[cfg(feature = "_scheduler")]
    #[doc(hidden)]
    pub fn verify(&self, directory: &Path) -> Result<crate::check::Verification> {
        crate::check::verify_with_disk(directory, Arc::new(self.clone()))
    }

    /// Like [`repair`](crate::repair()), on this disk.
    #[cfg(feature = "_scheduler")]
    #[doc(hidden)]
    pub fn repair(
        &self,
        directory: &Path,
        options: &crate::check::RepairOptions,
    ) -> Result<crate::check::RepairReport> {
        crate::check::repair_with_disk(directory, Arc::new(self.clone()), options)
    }

    fn open_broker_in_mode(&self, path: &Path, config: BrokerConfig, mode: broker::BackgroundMode) -> Result<Broker> {
        config.check()?;
        let path = std::path::absolute(path).context("find the data directory", path)?;
        open_broker(&path, &self.host(), config, mode)
    }

    fn host(&self) -> Host {
        let (disk, store_disk) = (self.clone(), Arc::new(self.replica_disk()));
        Host { new_disk: Arc::new(move || Arc::new(disk.clone())), store_disk, clock: Arc::new(self.clock().clone()) }
    }

    /// Like [`Replica::open_with`], but restores onto this disk, and finds a directory on the [replica's disk](Self::set_replica_disk).
    ///
    /// # Errors
    ///
    /// The same as for [`Replica::open_with`].
    pub fn open_replica(&self, config: &BrokerConfig) -> Result<Replica> {
        let host = self.host();
        #[cfg(feature = "_scheduler")]
        let host = if crate::scheduler::is_active() {
            Host { clock: Arc::new(crate::clock::SystemClock), ..host }
        } else {
            host
        };
        Replica::open_on(host, config)
    }

    /// Simulates killing the process that has `broker` open. Nothing already written is lost, and nothing more is
    /// written. The directory can be reopened on this disk once all producers, consumers and other handles of the
    /// broker are dropped too.
    pub fn kill_broker(&self, broker: Broker) {
        self.kill();
        drop(broker);
        self.restart();
    }
}

impl SimulatedClock {
    /// Opens the absolute path `directory` on the real disk, with this clock and without background threads. Long benchmarks need that,
    /// because a simulated disk keeps all operations in memory.
    #[doc(hidden)]
    pub fn open_broker(&self, directory: &Path, config: BrokerConfig) -> Result<Broker> {
        config.check()?;
        let disk = Arc::new(crate::sys::RealDisk::with_read_mode(config.get_read_mode()));
        Broker::open_configured(directory, disk, Arc::new(self.clone()), config, broker::BackgroundMode::Manual)
    }
}
