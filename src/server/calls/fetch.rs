//! Records for consumers: batches are sent as they lie in the log.
//!
//! There are no fetch sessions (KIP-227), which a server may decline: each request names all its partitions.

use std::collections::HashSet;
use std::time::Duration;

use uuid::Uuid;

use super::metadata::{find_topic, find_topic_by_id};
use super::offsets::{isolation_level, partition_in_epoch};
use super::{Request, Underway, millis};
use crate::config::{IsolationLevel, ReadMode};
use crate::error::Error;
use crate::log::Fetched;
use crate::primitive::Encoding;
use crate::server::access::Operation;
use crate::server::client::Client;
use crate::server::protocol::wire::fetch_request::{FetchPartition, FetchRequestData, FetchTopic};
use crate::server::protocol::{Answer, Call, Closing, ErrorCode, Refused, Writing, check_count, wire};
use crate::server::threads::Lane;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Fetcher, Partition};
use crate::types::Offset;

/// From this version on topics are named by their ids.
const BY_ID: i16 = 13;

/// Of answers from this size on, a thread that may wait first reads what is not in memory.
const MAY_BE_COLD: usize = 64 << 10;

/// Most bytes of batches in an answer where the log is not mapped, and they are read into memory.
const COPIED_MAX: usize = 1 << 20;

/// A topic of a request, as its client calls it, and what each partition gets.
struct Wanted {
    name: String,
    id: Uuid,
    parts: Vec<(i32, Part)>,
}

enum Part {
    Refused(i16),
    /// The client has read records of `epoch` behind `end`, which are not there any more.
    Diverged {
        epoch: i32,
        end: Offset,
    },
    /// Batches from this offset on, up to so many bytes.
    Read(Arc<Partition>, Offset, usize),
}

pub(super) fn fetch(request: Request<'_>) -> Result<Underway, Closing> {
    let (asked, Request { client, call, .. }): (FetchRequestData, _) = (request.decode()?, request);
    check_count(asked.topics.iter().map(|topic| topic.partitions.len()))?;
    if 0 < asked.session_epoch {
        let error_code = ErrorCode::FetchSessionIdNotFound.code();
        return Ok(Box::pin(async move {
            Answer::to(&call, &wire::FetchResponseData { error_code, ..Default::default() })
        }));
    }
    let mut seen = HashSet::new();
    let topics: Vec<_> = asked.topics.iter().map(|topic| plan(&client, &call, topic, &mut seen)).collect();
    let mut fetcher = fetcher(&client, &asked, &topics);
    let level = isolation_level(asked.isolation_level);
    Ok(Box::pin(async move {
        let found = fetcher.fetch_async().await;
        for fetched in found.iter().flatten() {
            warm_up(&client, fetched).await?;
        }
        write(&call, &topics, found, level)
    }))
}

/// Looks a topic's partitions up. One that was `seen` is not served again.
fn plan<'a>(client: &Client, call: &Call, asked: &'a FetchTopic, seen: &mut HashSet<(&'a str, Uuid, i32)>) -> Wanted {
    let (name, id) = (asked.topic.as_str(), *asked.topic_id.inner());
    let topic = match BY_ID <= call.version {
        true => find_topic_by_id(client, Operation::Read, asked.topic_id),
        false => find_topic(client, Operation::Read, name),
    };
    let part = |asked: &FetchPartition| {
        let partition = partition_in_epoch(&topic, asked.partition, asked.current_leader_epoch)?;
        // Rule: KIP-595, Kafka's `Partition.fetchRecords`.
        if 0 <= asked.last_fetched_epoch {
            let (epoch, end) =
                partition.log()?.end_of_epoch(asked.last_fetched_epoch).ok_or(ErrorCode::OffsetOutOfRange)?;
            if epoch < asked.last_fetched_epoch || end < asked.fetch_offset {
                return Ok(Part::Diverged { epoch, end });
            }
        }
        Ok(Part::Read(partition, asked.fetch_offset, size(asked.partition_max_bytes)))
    };
    let refused = |refused: Refused| Part::Refused(refused.error_code);
    let new = asked.partitions.iter().filter(|asked| seen.insert((name, id, asked.partition)));
    Wanted {
        name: name.to_owned(),
        id,
        parts: new.map(|asked| (asked.partition, part(asked).unwrap_or_else(refused))).collect(),
    }
}

fn fetcher(client: &Client, asked: &FetchRequestData, topics: &[Wanted]) -> Fetcher {
    let parts = topics.iter().flat_map(|topic| &topic.parts).map(|(_, part)| part);
    let may_wait =
        parts.clone().all(|part| matches!(part, Part::Read(..))) && topics.iter().all(|topic| !topic.parts.is_empty());
    let wait_max = if may_wait { client.node.config.get_connections_max_idle() } else { Duration::ZERO };
    let is_mapped = client.engine().config.get_read_mode() == ReadMode::Mmap;
    let options = FetchOptions::new()
        .min_bytes(size(asked.min_bytes))
        .max_bytes(size(asked.max_bytes).min(if is_mapped { usize::MAX } else { COPIED_MAX }))
        .max_wait(millis(asked.max_wait_ms).min(wait_max))
        .isolation_level(isolation_level(asked.isolation_level));
    let mut fetcher = Fetcher::new(options);
    for part in parts {
        if let Part::Read(partition, offset, bytes_max) = part {
            fetcher.add_with_limit(Arc::clone(partition), *offset, *bytes_max);
        }
    }
    fetcher
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

/// Has read into memory what is to be sent, so that no task waits for the disk.
pub(super) async fn warm_up(client: &Arc<Client>, fetched: &Fetched) -> Result<(), Closing> {
    let (engine, offset, len) = (client.engine(), fetched.offset(), fetched.len());
    if MAY_BE_COLD <= len
        && engine.config.get_read_mode() == ReadMode::Mmap
        && let Ok(partition) = engine.topics.partition(fetched.partition())
        && !partition.is_cached(offset, len).unwrap_or(true)
    {
        let _ = client.wait_for(Lane::Questions, move |_| partition.warm_up(offset, len)).await?; // sending finds out
    }
    Ok(())
}

fn write(
    call: &Call,
    topics: &[Wanted],
    found: Vec<Result<Fetched, Error>>,
    level: IsolationLevel,
) -> Result<Answer, Closing> {
    let with_len = |fetched: Fetched| fetched.decided_len().map(|len| (fetched, len));
    let (mut writing, mut found) = (Writing::new(call), found.into_iter().map(|found| found.and_then(with_len)));
    let mut fields = writing.fields();
    fields.i32(0); // nobody is throttled
    if 7 <= call.version {
        fields.i16(0);
        fields.i32(0); // no session
    }
    fields.array_count(topics.len())?;
    for topic in topics {
        match BY_ID <= call.version {
            true => writing.fields().uuid(topic.id),
            false => writing.fields().string(&topic.name)?,
        }
        writing.fields().array_count(topic.parts.len())?;
        for (number, part) in &topic.parts {
            let outcome = match part {
                Part::Refused(code) => Err(*code),
                Part::Diverged { .. } => Ok(None),
                Part::Read(..) => found.next().transpose().map_err(|error| Refused::from(error).error_code),
            };
            writing.fields().i32(*number);
            writing.fields().i16(*outcome.as_ref().err().unwrap_or(&0));
            write_batches(&mut writing, call, outcome.ok().flatten().as_ref(), level)?;
            match part {
                Part::Diverged { epoch, end } => {
                    let diverging = [&epoch.to_be_bytes()[..], &end.to_be_bytes(), &[0]].concat();
                    writing.fields().end_of_struct(&[(0, &diverging)])?;
                }
                _ => writing.fields().end_of_struct(&[])?,
            }
        }
        writing.fields().end_of_struct(&[])?;
    }
    writing.fields().end_of_struct(&[])?;
    writing.finish()
}

/// Writes what was fetched, with as many of its bytes as are `found` beside it.
fn write_batches(
    writing: &mut Writing,
    call: &Call,
    found: Option<&(Fetched, usize)>,
    level: IsolationLevel,
) -> Result<(), Closing> {
    let (fetched, len) = found.map_or((None, 0), |(fetched, len)| (Some(fetched), *len));
    let mut fields = writing.fields();
    fields.optional_i64(fetched.map(Fetched::high_watermark));
    fields.optional_i64(fetched.map(Fetched::last_stable_offset));
    if 5 <= call.version {
        fields.optional_i64(fetched.map(Fetched::log_start));
    }
    match (fetched.filter(|_| level == IsolationLevel::ReadCommitted), call.encoding()) {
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
    if 11 <= call.version {
        fields.i32(-1); // there is no other replica
    }
    fields.array_count(len)?;
    fetched.into_iter().for_each(|fetched| writing.add_fetched(fetched, len));
    Ok(())
}
