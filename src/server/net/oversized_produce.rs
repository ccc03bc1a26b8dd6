//! A streaming reader for `Produce` requests that are too large to buffer.
//!
//! The error response must name the request's partitions, which are spread between its records. The reader therefore keeps
//! every field except the records, and the result is parsed like any other request.

use tokio::io::{AsyncRead, AsyncReadExt, BufReader, copy, sink};

use super::memory::PER_CONNECTION_BYTES_OUTSIDE_POOL;
use crate::server::protocol::{Api, Disconnect, FIRST_PRODUCE_VERSION_WITH_BATCHES};

/// Reads `input`, which is one request without its size prefix, to its end. Returns the request with empty records.
pub(super) async fn read_without_records(input: impl AsyncRead + Unpin) -> Result<Vec<u8>, Disconnect> {
    let mut filter = RecordsFilter { input: BufReader::new(input), kept: Vec::new(), is_flexible: false };
    let (_key, version) = (filter.i16().await?, filter.i16().await?);
    if !Api::Produce.versions().contains(&version) {
        return Err(Disconnect::because(format_args!("unsupported version {version} of Produce")));
    }
    filter.keep(4).await?; // correlation id
    filter.string().await?; // the client id has the classic encoding in every version
    filter.is_flexible = Api::Produce.is_flexible(version);
    filter.tagged_fields().await?;
    if FIRST_PRODUCE_VERSION_WITH_BATCHES <= version {
        filter.string().await?; // transactional id
    }
    filter.keep(6).await?; // acks and timeout
    for _ in 0..filter.length().await? {
        filter.string().await?; // topic
        for _ in 0..filter.length().await? {
            filter.keep(4).await?; // partition
            filter.discard_records().await?;
            filter.tagged_fields().await?;
        }
        filter.tagged_fields().await?;
    }
    filter.tagged_fields().await?;
    copy(&mut filter.input, &mut sink()).await?;
    Ok(filter.kept)
}

/// Copies fields from `input` to `kept`. Null has length 0 here, because the fields are only measured.
struct RecordsFilter<R> {
    input: BufReader<R>,
    kept: Vec<u8>,
    is_flexible: bool,
}

impl<R: AsyncRead + Unpin> RecordsFilter<R> {
    async fn keep(&mut self, len: usize) -> Result<&[u8], Disconnect> {
        let start = self.kept.len();
        if PER_CONNECTION_BYTES_OUTSIDE_POOL < start.saturating_add(len) {
            return Err(Disconnect::because("a Produce request exceeds the size limit, and names too many partitions"));
        }
        self.kept.resize(start + len, 0);
        self.input.read_exact(&mut self.kept[start..]).await?;
        Ok(&self.kept[start..])
    }

    async fn bytes<const N: usize>(&mut self) -> Result<[u8; N], Disconnect> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.keep(N).await?);
        Ok(bytes)
    }

    async fn i16(&mut self) -> Result<i16, Disconnect> {
        self.bytes().await.map(i16::from_be_bytes)
    }

    async fn varint(&mut self) -> Result<usize, Disconnect> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.bytes().await?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Disconnect::because("malformed request: a varint has more than 5 bytes"))
    }

    /// Reads the length of an array or of records.
    async fn length(&mut self) -> Result<usize, Disconnect> {
        Ok(match self.is_flexible {
            true => self.varint().await?.saturating_sub(1),
            false => usize::try_from(i32::from_be_bytes(self.bytes().await?)).unwrap_or(0),
        })
    }

    async fn string(&mut self) -> Result<(), Disconnect> {
        let len = match self.is_flexible {
            true => self.length().await?,
            false => usize::try_from(self.i16().await?).unwrap_or(0),
        };
        self.keep(len).await.map(drop)
    }

    async fn tagged_fields(&mut self) -> Result<(), Disconnect> {
        let count = if self.is_flexible { self.varint().await? } else { 0 };
        for _ in 0..count {
            let (_tag, len) = (self.varint().await?, self.varint().await?);
            self.keep(len).await?;
        }
        Ok(())
    }

    async fn discard_records(&mut self) -> Result<(), Disconnect> {
        let start = self.kept.len();
        let len = self.length().await? as u64;
        self.kept.truncate(start);
        self.kept.extend_from_slice(if self.is_flexible { &[1] } else { &[0; 4] });
        match copy(&mut (&mut self.input).take(len), &mut sink()).await? == len {
            true => Ok(()),
            false => Err(Disconnect::because("malformed request: it ends within its records")),
        }
    }
}
