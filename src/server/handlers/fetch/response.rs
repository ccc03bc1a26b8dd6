//! Encodes a `Fetch` response, without copying its batches.

use super::read::{PartitionOutcome, TopicOutcome};
use super::{FIRST_VERSION_WITH_SESSIONS, FIRST_VERSION_WITH_TOPIC_IDS};
use crate::config::IsolationLevel;
use crate::log::Fetched;
use crate::primitive::Encoding;
use crate::server::protocol::{Disconnect, ErrorCode, RequestHeader, Response, ResponseBuilder, message, wire};

/// Returns a response that refuses the whole request.
pub(super) fn error_response(header: &RequestHeader, code: ErrorCode) -> Result<Response, Disconnect> {
    Response::encode(header, &message!(wire::FetchResponseData { error_code: code.code() }))
}

/// `session_id` is 0 if the client has no session after this response.
pub(super) fn write_response(
    header: &RequestHeader,
    session_id: i32,
    topics: &[TopicOutcome],
    level: IsolationLevel,
) -> Result<Response, Disconnect> {
    let mut builder = ResponseBuilder::new(header);
    let mut fields = builder.field_writer();
    fields.i32(0); // throttle_time_ms
    if FIRST_VERSION_WITH_SESSIONS <= header.version {
        fields.i16(0); // error_code
        fields.i32(session_id);
    }
    fields.array_count(topics.len())?;
    for TopicOutcome { topic, partitions } in topics {
        match FIRST_VERSION_WITH_TOPIC_IDS <= header.version {
            true => builder.field_writer().uuid(topic.id),
            false => builder.field_writer().string(&topic.name)?,
        }
        builder.field_writer().array_count(partitions.len())?;
        for (index, outcome) in partitions {
            let (error_code, fetched, len) = match outcome {
                PartitionOutcome::Failed(code) => (*code, None, 0),
                PartitionOutcome::Diverged { .. } => (0, None, 0),
                PartitionOutcome::Read { fetched, len, .. } => (0, Some(fetched), *len),
            };
            builder.field_writer().i32(*index);
            builder.field_writer().i16(error_code);
            write_batches(&mut builder, header, fetched, len, level)?;
            match outcome {
                PartitionOutcome::Diverged { epoch, end } => {
                    let diverging = [&epoch.to_be_bytes()[..], &end.to_be_bytes(), &[0]].concat();
                    builder.field_writer().end_of_struct(&[(0, &diverging)])?;
                }
                _ => builder.field_writer().end_of_struct(&[])?,
            }
        }
        builder.field_writer().end_of_struct(&[])?;
    }
    builder.field_writer().end_of_struct(&[])?;
    builder.finish()
}

/// Writes a partition's offsets, aborted transactions and batches. `len` is the number of fetched bytes to send.
fn write_batches(
    builder: &mut ResponseBuilder,
    header: &RequestHeader,
    fetched: Option<&Fetched>,
    len: usize,
    level: IsolationLevel,
) -> Result<(), Disconnect> {
    let mut fields = builder.field_writer();
    fields.optional_i64(fetched.map(Fetched::high_watermark));
    fields.optional_i64(fetched.map(Fetched::last_stable_offset));
    if 5 <= header.version {
        fields.optional_i64(fetched.map(Fetched::log_start));
    }
    match (fetched.filter(|_| level == IsolationLevel::ReadCommitted), header.encoding()) {
        (None, Encoding::Flexible) => fields.i8(0),
        (None, Encoding::Classic) => fields.i32(-1),
        (Some(fetched), _) => {
            let aborted: Vec<_> = fetched.aborted_transactions().collect();
            fields.array_count(aborted.len())?;
            for aborted in aborted {
                fields.i64(aborted.producer_id);
                fields.i64(aborted.first_offset);
                fields.end_of_struct(&[])?;
            }
        }
    }
    if 11 <= header.version {
        fields.i32(-1); // preferred_read_replica: none
    }
    fields.array_count(len)?;
    if let Some(fetched) = fetched {
        builder.add_fetched(fetched, len);
    }
    Ok(())
}
