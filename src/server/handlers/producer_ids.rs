//! The `InitProducerId` handler. Producer ids let the log detect duplicate batches.

use super::transactions;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{ApiError, Disconnect, ErrorCode, RequestHeader, message, wire};

pub(super) fn init_producer_id(
    client: &Client,
    header: &RequestHeader,
    request: wire::InitProducerIdRequestData,
) -> Result<wire::InitProducerIdResponseData, Disconnect> {
    let assigned = if let Some(id) = &request.transactional_id {
        transactions::init_transactional_producer(client, header, id, &request)
            .map(|producer| (producer.id, producer.epoch))
    } else if client.is_authorized(Operation::Write, Resource::AnyTopic) {
        // As in Kafka, an idempotent producer gets a new id on every request, which restarts its sequence numbers.
        // The id takes no memory yet. `max.producer.ids` applies to its first batch, whose error every client reports.
        client.engine().producer_ids.next().map(|id| (id, 0)).map_err(ApiError::from_coordinator)
    } else {
        Err(ErrorCode::ClusterAuthorizationFailed.into())
    };
    let (producer_id, producer_epoch) = *assigned.as_ref().unwrap_or(&(-1, -1));
    let error_code = ApiError::code_of(assigned);
    Ok(message!(wire::InitProducerIdResponseData { error_code, producer_id, producer_epoch }))
}
