//! The `InitProducerId` handler. Producer ids let the log detect duplicate batches.

use super::transactions;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{Call, Disconnect, ErrorCode, Refused, wire};

pub(super) fn init_producer_id(
    client: &Client,
    call: &Call,
    request: wire::InitProducerIdRequestData,
) -> Result<wire::InitProducerIdResponseData, Disconnect> {
    let given = if let Some(id) = &request.transactional_id {
        transactions::init(client, call, id, &request).map(|producer| (producer.id, producer.epoch))
    } else if client.may(Operation::Write, Resource::AnyTopic) {
        // As in Kafka, an idempotent producer gets a new id on every request, which restarts its sequence numbers.
        client.engine().producer_ids.next().map(|id| (id, 0)).map_err(Refused::by_coordinator)
    } else {
        Err(ErrorCode::ClusterAuthorizationFailed.into())
    };
    let (producer_id, producer_epoch) = *given.as_ref().unwrap_or(&(-1, -1));
    let error_code = Refused::of(given).error_code;
    Ok(wire::InitProducerIdResponseData { error_code, producer_id, producer_epoch, ..Default::default() })
}
