//! A streaming reader for requests that exceed a limit.
//!
//! Many responses have no error code for the whole request, so a rejection must name each topic, partition or group of the
//! request. Decoding such a request could take fifty times its size. This reader keeps only those names, and skips the rest.

use std::pin::Pin;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::codes::Disconnect;
use super::messages::{Api, KafkaString, KafkaUuid, text};
use super::request_header::RequestHeader;
use crate::primitive::Encoding;

/// The memory that an outline and its response take for one item or partition, apart from the name.
const ENTRY_BYTES: usize = 256;

/// Maximum memory for an outline and its response. It is enough for 500,000 entries with short names.
const MAX_OUTLINE_BYTES: usize = 160 << 20;

/// An outline above this size needs a permit, so that many connections cannot build large ones at the same time.
const SMALL_OUTLINE_BYTES: usize = 128 << 10;

/// The parts of a request that its error response must repeat.
#[derive(Debug, Default)]
pub(in crate::server) struct RequestOutline {
    /// The `acks` of a `Produce` request.
    pub(in crate::server) acks: Option<i16>,
    pub(in crate::server) items: Vec<OutlineItem>,
}

/// A topic, group, transactional id or configuration resource that a request names.
#[derive(Debug, Default)]
pub(in crate::server) struct OutlineItem {
    pub(in crate::server) name: Option<KafkaString>,
    pub(in crate::server) topic_id: KafkaUuid,
    pub(in crate::server) resource_type: i8,
    pub(in crate::server) partitions: Vec<i32>,
}

/// A field of a request. `Name`, `TopicId`, `ResourceType` and `Partition` are stored in the current item.
#[derive(Clone, Copy)]
enum Field {
    /// This many bytes, which are skipped.
    Fixed(usize),
    /// A string, which is skipped.
    Text,
    /// A byte array, which is skipped.
    Records,
    Acks,
    Name,
    TopicId,
    ResourceType,
    Partition,
    /// An array of structs, each of which is an item.
    Items(&'static [Field]),
    /// An array of strings, each of which is an item.
    Names,
    Structs(&'static [Field]),
    /// An array of primitive values.
    Values(&'static Field),
    /// A field that exists from this version on.
    Since(i16, &'static Field),
}

/// Returns the fields of a request up to the end of its items. The result is empty if the response has an error code for
/// the whole request.
fn layout(api: Api, version: i16) -> &'static [Field] {
    use Field::{
        Acks, Fixed, Items, Name, Names, Partition, Records, ResourceType, Since, Structs, Text, TopicId, Values,
    };
    const COMMITS: Field = Items(&[Name, Structs(&[Partition, Fixed(8), Since(6, &Fixed(4)), Text])]);
    const TOPICS: Field = Items(&[Name, Values(&Partition)]);
    const SKIPPED_TOPICS: Field = Structs(&[Text, Values(&Fixed(4))]);
    const CONFIGS: Field = Structs(&[Text, Text]);
    match (api, version) {
        (Api::Produce, _) => &[Since(3, &Text), Acks, Fixed(4), Items(&[Name, Structs(&[Partition, Records])])],
        (Api::Fetch, ..7) => &[Fixed(17), Items(&[Name, Structs(&[Partition, Fixed(12), Since(5, &Fixed(8))])])],
        (Api::ListOffsets, _) => {
            &[Fixed(4), Since(2, &Fixed(1)), Items(&[Name, Structs(&[Partition, Since(4, &Fixed(4)), Fixed(8)])])]
        }
        (Api::Metadata, _) => &[Items(&[Since(10, &TopicId), Name])],
        (Api::OffsetCommit, ..5) => &[Text, Fixed(4), Text, Fixed(8), COMMITS],
        (Api::OffsetCommit, _) => &[Text, Fixed(4), Text, Since(7, &Text), COMMITS],
        (Api::OffsetFetch, ..2) => &[Text, TOPICS],
        (Api::OffsetFetch, 8..) => &[Items(&[Name, Since(9, &Text), Since(9, &Fixed(4)), SKIPPED_TOPICS])],
        (Api::FindCoordinator, 4..) => &[Fixed(1), Names],
        (Api::CreateTopics, _) => &[Items(&[Name, Fixed(6), Structs(&[Fixed(4), Values(&Fixed(4))]), CONFIGS])],
        (Api::DeleteTopics, 6..) => &[Items(&[Name, TopicId])],
        (Api::DeleteRecords, _) => &[Items(&[Name, Structs(&[Partition, Fixed(8)])])],
        (Api::OffsetForLeaderEpoch, _) => &[Since(3, &Fixed(4)), Items(&[Name, Structs(&[Partition, Fixed(8)])])],
        (Api::AddPartitionsToTxn, _) => &[Text, Fixed(10), TOPICS],
        (Api::TxnOffsetCommit, _) => &[
            Text,
            Text,
            Fixed(10),
            Since(3, &Fixed(4)),
            Since(3, &Text),
            Since(3, &Text),
            Items(&[Name, Structs(&[Partition, Fixed(8), Since(2, &Fixed(4)), Text])]),
        ],
        (Api::DescribeConfigs, _) => &[Items(&[ResourceType, Name, Values(&Text)])],
        (Api::AlterConfigs, _) => &[Items(&[ResourceType, Name, CONFIGS])],
        (Api::IncrementalAlterConfigs, _) => &[Items(&[ResourceType, Name, Structs(&[Text, Fixed(1), Text])])],
        (Api::CreatePartitions, _) => &[Items(&[Name, Fixed(4), Structs(&[Values(&Fixed(4))])])],
        (Api::DescribeProducers, _) => &[TOPICS],
        (Api::DescribeTopicPartitions, _) => &[Items(&[Name])],
        (Api::DescribeShareGroupOffsets, _) => &[Items(&[Name, SKIPPED_TOPICS])],
        (
            Api::DeleteTopics
            | Api::DescribeGroups
            | Api::DeleteGroups
            | Api::DescribeTransactions
            | Api::ConsumerGroupDescribe
            | Api::ShareGroupDescribe,
            _,
        ) => &[Names],
        _ => &[],
    }
}

/// Reads the outline of one request from `input`, which must end where the request does.
pub(in crate::server) struct OutlineReader<'p, R> {
    input: R,
    version: i16,
    encoding: Encoding,
    outline: RequestOutline,
    /// The item that is being read.
    item: OutlineItem,
    outline_bytes: usize,
    large_outline_permits: Option<&'p Semaphore>,
    permit: Option<SemaphorePermit<'p>>,
}

impl<'p, R: AsyncBufRead + Unpin + Send> OutlineReader<'p, R> {
    /// Creates a reader. If the outline grows large, the reader waits for one of `large_outline_permits`, and holds it
    /// until the reader is dropped.
    pub(in crate::server) fn new(input: R, large_outline_permits: Option<&'p Semaphore>) -> Self {
        OutlineReader {
            input,
            version: 0,
            encoding: Encoding::Classic,
            outline: RequestOutline::default(),
            item: OutlineItem::default(),
            outline_bytes: 0,
            large_outline_permits,
            permit: None,
        }
    }

    /// Reads the request header. The result has no client id.
    pub(in crate::server) async fn read_header(&mut self) -> Result<RequestHeader, Disconnect> {
        let (key, version) = (self.input.read_i16().await?, self.input.read_i16().await?);
        let api = Api::of(key).filter(|api| api.versions().contains(&version));
        let api = api.ok_or_else(|| Disconnect::because(format_args!("unsupported version {version} of API {key}")))?;
        let correlation_id = self.input.read_i32().await?;
        let header = RequestHeader { api, version, correlation_id, client_id: String::new() };
        self.read_field(Field::Text).await?; // the client id has the classic encoding in every version
        self.encoding = header.encoding();
        self.skip_tagged_fields().await?;
        Ok(header)
    }

    /// Reads the request body to the end of the input.
    pub(in crate::server) async fn read_body(&mut self, header: &RequestHeader) -> Result<RequestOutline, Disconnect> {
        (self.version, self.encoding) = (header.version, header.encoding());
        for field in layout(header.api, header.version) {
            self.read_field(*field).await?;
        }
        while let len @ 1.. = self.input.fill_buf().await?.len() {
            self.input.consume(len);
        }
        Ok(std::mem::take(&mut self.outline))
    }

    fn read_field(&mut self, field: Field) -> Pin<Box<dyn Future<Output = Result<(), Disconnect>> + Send + '_>> {
        Box::pin(async move {
            match field {
                Field::Fixed(len) => self.skip(len).await?,
                Field::Text => {
                    let len = self.string_len().await?;
                    self.skip(len.unwrap_or(0)).await?;
                }
                Field::Records => {
                    let len = self.array_len().await?;
                    self.skip(len).await?;
                }
                Field::Acks => self.outline.acks = Some(self.input.read_i16().await?),
                Field::Name => self.item.name = self.string().await?,
                Field::TopicId => {
                    self.item.topic_id = KafkaUuid::from_uuid(uuid::Uuid::from_u128(self.input.read_u128().await?));
                }
                Field::ResourceType => self.item.resource_type = self.input.read_i8().await?,
                Field::Partition => {
                    self.charge(ENTRY_BYTES).await?;
                    self.item.partitions.push(self.input.read_i32().await?);
                }
                Field::Items(fields) => {
                    for _ in 0..self.array_len().await? {
                        self.read_struct(fields).await?;
                        self.finish_item().await?;
                    }
                }
                Field::Names => {
                    for _ in 0..self.array_len().await? {
                        self.item.name = self.string().await?;
                        self.finish_item().await?;
                    }
                }
                Field::Structs(fields) => {
                    for _ in 0..self.array_len().await? {
                        self.read_struct(fields).await?;
                    }
                }
                Field::Values(value) => {
                    for _ in 0..self.array_len().await? {
                        self.read_field(*value).await?;
                    }
                }
                Field::Since(version, field) if version <= self.version => self.read_field(*field).await?,
                Field::Since(..) => {}
            }
            Ok(())
        })
    }

    async fn read_struct(&mut self, fields: &[Field]) -> Result<(), Disconnect> {
        for field in fields {
            self.read_field(*field).await?;
        }
        self.skip_tagged_fields().await
    }

    async fn finish_item(&mut self) -> Result<(), Disconnect> {
        self.charge(ENTRY_BYTES).await?;
        self.outline.items.push(std::mem::take(&mut self.item));
        Ok(())
    }

    /// Accounts for `bytes` more memory.
    async fn charge(&mut self, bytes: usize) -> Result<(), Disconnect> {
        self.outline_bytes = self.outline_bytes.saturating_add(bytes);
        if MAX_OUTLINE_BYTES < self.outline_bytes {
            return Err(Disconnect::because(
                "a request exceeds a limit, and names too many items to list in a response",
            ));
        }
        if SMALL_OUTLINE_BYTES < self.outline_bytes
            && let Some(permits) = self.large_outline_permits.take()
        {
            self.permit = permits.acquire().await.ok();
        }
        Ok(())
    }

    async fn skip(&mut self, mut len: usize) -> Result<(), Disconnect> {
        while 0 < len {
            let available = self.input.fill_buf().await?.len().min(len);
            if available == 0 {
                return Err(Disconnect::because("malformed request: it ends within a field"));
            }
            self.input.consume(available);
            len -= available;
        }
        Ok(())
    }

    async fn varint(&mut self) -> Result<usize, Disconnect> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.input.read_u8().await?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Disconnect::because("malformed request: a varint has more than 5 bytes"))
    }

    /// Reads the length of an array or of records. Null has length 0.
    async fn array_len(&mut self) -> Result<usize, Disconnect> {
        Ok(match self.encoding {
            Encoding::Flexible => self.varint().await?.saturating_sub(1),
            Encoding::Classic => usize::try_from(self.input.read_i32().await?).unwrap_or(0),
        })
    }

    /// Reads the length of a string, which is `None` for null.
    async fn string_len(&mut self) -> Result<Option<usize>, Disconnect> {
        Ok(match self.encoding {
            Encoding::Flexible => self.varint().await?.checked_sub(1),
            Encoding::Classic => usize::try_from(self.input.read_i16().await?).ok(),
        })
    }

    async fn string(&mut self) -> Result<Option<KafkaString>, Disconnect> {
        let Some(len) = self.string_len().await? else { return Ok(None) };
        self.charge(len.saturating_mul(2)).await?; // the response has a copy
        let mut bytes = vec![0; len];
        self.input.read_exact(&mut bytes).await?;
        let string = String::from_utf8(bytes).map_err(|_| Disconnect::because("malformed request: invalid UTF-8"))?;
        Ok(Some(text(string)))
    }

    async fn skip_tagged_fields(&mut self) -> Result<(), Disconnect> {
        let count = if self.encoding == Encoding::Flexible { self.varint().await? } else { 0 };
        for _ in 0..count {
            let (_tag, len) = (self.varint().await?, self.varint().await?);
            self.skip(len).await?;
        }
        Ok(())
    }
}
