//! Ending a call of a consumer from another thread.

use super::consumer::{Consumer, on_side};
use crate::wait::Waker;

impl Consumer {
    /// Returns a waker that interrupts the consumer from another thread, for example to stop a poll loop on Ctrl-C.
    ///
    /// It interrupts [`poll`](Consumer::poll), [`commit_sync`](Consumer::commit_sync), lookups of offsets and topics, and
    /// [`position`](Consumer::position) if that needs a lookup. An interrupted commit still completes. The waker does not
    /// interrupt [`close`](Consumer::close).
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::{Broker, ConsumerConfig, ErrorKind, TopicConfig};
    /// # fn on_ctrl_c(stop: impl Fn() + Send + 'static) { stop() }
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 1, TopicConfig::new())?;
    /// let mut consumer = broker.consumer(ConsumerConfig::new().group_id("billing"))?;
    /// consumer.subscribe(&["orders"])?;
    /// let waker = consumer.waker();
    /// on_ctrl_c(move || waker.wake()); // a signal crate's, which calls it in a thread
    /// loop {
    ///     match consumer.poll(Duration::from_secs(60)) {
    ///         Ok(records) => records.iter().for_each(|record| println!("{record:?}")),
    ///         Err(error) if *error.kind() == ErrorKind::Wakeup => break,
    ///         Err(error) => return Err(error),
    ///     }
    /// }
    /// consumer.close() // commits what was processed, and leaves the group at once
    /// # }
    /// ```
    pub fn waker(&self) -> Waker {
        on_side!(&self.side, waker())
    }
}
