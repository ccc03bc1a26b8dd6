//! The producer for a data directory that another process has open.
//!
//! [`batches`] batches the records and sends the batches, [`transactions`] tracks the open transaction, and [`calls`] has
//! the requests with the owner's side of them.

mod batches;
pub(crate) mod calls;
mod partition_queue;
mod transactions;

use self::batches::IpcTransport;
use super::producer::Producer;
use crate::config::ProducerConfig;
use crate::error::Result;
use crate::ipc::Client;
use crate::sync::Arc;

impl Producer {
    /// Creates a producer that sends through the local socket, for the application or for a handle of `queue`.
    pub(crate) fn for_client(client: &Arc<Client>, config: ProducerConfig, queue: Option<Arc<str>>) -> Result<Self> {
        config.check()?;
        client.check_open()?;
        Ok(Producer::for_remote_broker(config.clone(), Box::new(IpcTransport::new(client, config, queue))))
    }
}
