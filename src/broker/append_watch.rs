//! Waking a reader in another process when the owner has appended records.

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::engine::Engine;
use crate::collections::SharedSort;
use crate::error::Result;
use crate::ipc::{Client, calls};
use crate::sync::{Arc, Mutex, OnceLock};
use crate::topic::{AppendWatch, Partition};
use crate::types::{Offset, TopicPartition};
use crate::wait::{Completion, Waiter};

type HighWatermarks = Vec<(TopicPartition, Offset)>;

calls! {
    /// Waits until the high watermark of one of the partitions is above the given one.
    22 LongPoll WatchPartitions { known: HighWatermarks } -> ();
}

impl WatchPartitions {
    pub(crate) async fn serve(mut self, engine: Arc<Engine>) -> Result<()> {
        self.known.shared_sort();
        self.known.dedup_by(|later, first| later.0 == first.0);
        let find = |(name, known): &(_, Offset)| Ok((engine.topics.partition(name)?, *known));
        let partitions: Vec<(Arc<Partition>, Offset)> = self.known.iter().map(find).collect::<Result<_>>()?;
        let waiter = Arc::<Waiter>::default();
        loop {
            let watched = partitions.iter();
            let _registrations: Vec<_> = watched
                .map(|(partition, known)| partition.waiters().register_for(known.saturating_add(1), &waiter))
                .collect();
            for (partition, known) in &partitions {
                partition.check_can_receive_records()?;
                if *known < partition.high_watermark()? {
                    return Ok(());
                }
            }
            waiter.woken().await;
        }
    }
}

/// A read-only broker's connection to the owner. It is made when a fetch first waits.
#[derive(Debug)]
pub(super) struct OwnerWatch {
    directory: PathBuf,
    client: OnceLock<Option<Arc<Client>>>,
    /// The latest request that the owner has answered. If a reader asks for the same again, it cannot read what the owner
    /// has announced, and would be woken at once.
    last_answered: Mutex<HighWatermarks>,
}

impl OwnerWatch {
    pub(super) fn new(directory: &Path) -> Self {
        OwnerWatch { directory: directory.to_owned(), client: OnceLock::new(), last_answered: Mutex::default() }
    }
}

impl AppendWatch for OwnerWatch {
    fn wait(&self, known: HighWatermarks, waiter: &Arc<Waiter>, deadline: Option<Instant>) -> bool {
        let client = self.client.get_or_init(|| Client::connect_in_background(&self.directory).ok());
        let Some(client) = client.as_ref().filter(|client| client.session().is_some()) else { return false };
        if *self.last_answered.lock() == known {
            return false;
        }
        let request = WatchPartitions { known };
        let reply = client.start_long_poll(&request);
        reply.register(waiter);
        if reply.try_get().is_none() {
            waiter.wait_until(deadline);
        }
        reply.unregister(waiter);
        let answer = reply.try_get();
        if answer.as_ref().is_some_and(Result::is_ok) {
            *self.last_answered.lock() = request.known;
        }
        answer.is_none_or(|answer| answer.is_ok())
    }
}
