//! The `Fetch` handler, which sends batches exactly as they are stored in the log.
//!
//! Fetch sessions (KIP-227) are optional and not supported, so each request names all of its partitions.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use uuid::Uuid;

use super::metadata::{find_topic, find_topic_by_id};
use super::offsets::{isolation_level, partition_in_epoch};
use super::{Request, Underway, at_once, millis};
use crate::config::IsolationLevel;
use crate::error::Error;
use crate::log::Fetched;
use crate::primitive::Encoding;
use crate::record::{Batches, Compression};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::fetch_request::{FetchPartition, FetchRequestData, FetchTopic};
use crate::server::protocol::{Answer, Call, Disconnect, ErrorCode, Refused, Writing, check_count, wire};
use crate::server::threads::Lane;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Fetcher, Partition};
use crate::types::Offset;

/// The first `Fetch` version that identifies topics by id.
const BY_ID: i16 = 13;

/// The first `Fetch` version whose clients can read zstd batches.
const WITH_ZSTD: i16 = 10;

/// For responses of at least this size, a blocking thread first loads uncached data into the page cache.
const MAY_BE_COLD: usize = 64 << 10;

/// Maximum bytes of batches in a response if the log is not memory-mapped, so that they must be copied into memory.
const COPIED_MAX: usize = 1 << 20;

/// A requested topic, identified as in the request, with the plan for each of its partitions.
struct Wanted {
    name: String,
    id: Uuid,
    parts: Vec<(i32, Part)>,
}

enum Part {
    Refused(i16),
    /// The client's log has diverged: it has read records of `epoch` past `end` that no longer exist.
    Diverged {
        epoch: i32,
        end: Offset,
    },
    /// Read batches from this offset, up to this number of bytes.
    Read(Arc<Partition>, Offset, usize),
}

impl Wanted {
    /// Checks again that the client may read the topic, because the ACLs can change while a fetch waits.
    fn check_again(&self, client: &Client) -> Result<(), Refused> {
        let topic = self.parts.iter().find_map(|(_, part)| match part {
            Part::Read(partition, ..) => Some(partition.name().topic()),
            _ => None,
        });
        topic.map_or(Ok(()), |topic| client.check(Operation::Read, Resource::Topic(topic)))
    }
}

pub(super) async fn fetch(request: Request<'_>) -> Result<Underway, Disconnect> {
    request.apart(begin).await
}

fn begin(request: &Request<'_>) -> Result<Underway, Disconnect> {
    let asked: FetchRequestData = request.decode()?;
    let (client, call) = (Arc::clone(&request.client), request.call.clone());
    check_count(asked.topics.iter().map(|topic| topic.partitions.len()))?;
    if 0 < asked.session_epoch {
        let error_code = ErrorCode::FetchSessionIdNotFound.code();
        return Answer::to(&call, &wire::FetchResponseData { error_code, ..Default::default() }).map(at_once);
    }
    let mut seen = HashMap::new();
    let topics = asked
        .topics
        .iter()
        .map(|topic| plan(&client, &call, topic, seen.entry((topic.topic.as_str(), topic.topic_id)).or_default()));
    let topics: Vec<_> = topics.collect();
    let mut fetcher = fetcher(&client, &asked, &topics);
    let level = isolation_level(asked.isolation_level);
    Ok(Box::pin(async move {
        let found = if client.engine().topics.reads_from_maps() {
            let found = fetcher.fetch_async().await;
            warm_up(&client, &found).await?;
            found
        } else {
            client.node.lanes.await_here(Lane::Reads, fetcher.fetch_async()).await
        };
        write(&client, &call, &topics, found, level)
    }))
}

/// Resolves the requested partitions of a topic. Partitions that are already in `seen` are skipped.
fn plan(client: &Client, call: &Call, asked: &FetchTopic, seen: &mut HashSet<i32>) -> Wanted {
    let (name, id) = (asked.topic.as_str(), *asked.topic_id.inner());
    let topic = match BY_ID <= call.version {
        true => find_topic_by_id(client, Operation::Read, asked.topic_id),
        false => find_topic(client, Operation::Read, name),
    };
    let part = |asked: &FetchPartition| {
        let partition = partition_in_epoch(&topic, asked.partition, asked.current_leader_epoch)?;
        // Detect divergence as in KIP-595 and Kafka's `Partition.fetchRecords`.
        if 0 <= asked.last_fetched_epoch {
            let (epoch, end) =
                partition.log()?.end_of_epoch(asked.last_fetched_epoch).ok_or(ErrorCode::OffsetOutOfRange)?;
            if epoch < asked.last_fetched_epoch || end < asked.fetch_offset {
                return Ok(Part::Diverged { epoch, end });
            }
        }
        Ok(Part::Read(partition, asked.fetch_offset, size(asked.partition_max_bytes)))
    };
    let to_failed_plan = |refused: Refused| Part::Refused(refused.error_code);
    let new = asked.partitions.iter().filter(|asked| seen.insert(asked.partition));
    Wanted {
        name: name.to_owned(),
        id,
        parts: new.map(|asked| (asked.partition, part(asked).unwrap_or_else(to_failed_plan))).collect(),
    }
}

fn fetcher(client: &Client, asked: &FetchRequestData, topics: &[Wanted]) -> Fetcher {
    let parts = topics.iter().flat_map(|topic| &topic.parts).map(|(_, part)| part);
    let may_wait =
        parts.clone().all(|part| matches!(part, Part::Read(..))) && topics.iter().all(|topic| !topic.parts.is_empty());
    let wait_max = if may_wait { client.node.config.get_connections_max_idle() } else { Duration::ZERO };
    let is_mapped = client.engine().topics.reads_from_maps();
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

/// Loads the fetched batches into the page cache on a blocking thread, so that sending them does not block a task on
/// the disk.
async fn warm_up(client: &Arc<Client>, found: &[Result<Fetched, Error>]) -> Result<(), Disconnect> {
    let found = found.iter().flatten().filter(|fetched| !fetched.is_empty());
    if found.clone().map(Fetched::len).sum::<usize>() < MAY_BE_COLD {
        return Ok(());
    }
    let cold = found.filter(|fetched| !fetched.are_samples_cached(MAY_BE_COLD)).filter_map(|fetched| {
        let partition = client.engine().topics.partition(fetched.partition()).ok()?;
        Some((partition, fetched.offset(), fetched.len()))
    });
    let cold: Vec<_> = cold.collect();
    if cold.is_empty() {
        return Ok(());
    }
    let read = move |_: &Client| {
        for (partition, offset, len) in cold {
            let _ = partition.warm_up(offset, len); // an error will recur when sending
        }
    };
    client.wait_for(Lane::Reads, read).await
}

/// Returns the fetched batches and the number of their bytes to send. A client without zstd support gets only the
/// batches before the first zstd batch.
fn sendable(call: &Call, found: Result<Fetched, Error>) -> Result<(Fetched, usize), Refused> {
    let fetched = found?;
    let len = fetched.decided_len()?;
    if WITH_ZSTD <= call.version {
        return Ok((fetched, len));
    }
    match before_zstd(&fetched) {
        Some(0) => Err(ErrorCode::UnsupportedCompressionType.into()),
        before => Ok((fetched, before.map_or(len, |before| before.min(len)))),
    }
}

/// Returns the number of bytes before the first zstd batch, or `None` if there is none.
fn before_zstd(fetched: &Fetched) -> Option<usize> {
    let mut before = 0;
    for slice in fetched.slices() {
        for (_, batch) in Batches::new(&slice).map_while(Result::ok) {
            if matches!(batch.compression(), Ok(Compression::Zstd)) {
                return Some(before);
            }
            before += batch.size();
        }
    }
    None
}

fn write(
    client: &Client,
    call: &Call,
    topics: &[Wanted],
    found: Vec<Result<Fetched, Error>>,
    level: IsolationLevel,
) -> Result<Answer, Disconnect> {
    let (mut writing, mut found) = (Writing::new(call), found.into_iter());
    let mut fields = writing.fields();
    fields.i32(0); // throttle_time_ms
    if 7 <= call.version {
        fields.i16(0);
        fields.i32(0); // session_id: no session
    }
    fields.array_count(topics.len())?;
    for topic in topics {
        match BY_ID <= call.version {
            true => writing.fields().uuid(topic.id),
            false => writing.fields().string(&topic.name)?,
        }
        writing.fields().array_count(topic.parts.len())?;
        let allowed = topic.check_again(client);
        for (number, part) in &topic.parts {
            let outcome = match part {
                Part::Refused(code) => Err(*code),
                Part::Diverged { .. } => Ok(None),
                Part::Read(..) => {
                    let outcome = found.next().map(|found| allowed.clone().and_then(|()| sendable(call, found)));
                    outcome.transpose().map_err(|refused| refused.error_code)
                }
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

/// Writes a partition's offsets, aborted transactions and batches. `found` holds the fetch result and the number of
/// bytes to send.
fn write_batches(
    writing: &mut Writing,
    call: &Call,
    found: Option<&(Fetched, usize)>,
    level: IsolationLevel,
) -> Result<(), Disconnect> {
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
        fields.i32(-1); // preferred_read_replica: none
    }
    fields.array_count(len)?;
    if let Some(fetched) = fetched {
        writing.add_fetched(fetched, len);
    }
    Ok(())
}
