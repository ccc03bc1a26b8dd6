//! The output formats for records.

use std::io::{self, Write};

use clap::ValueEnum;
use data_encoding::{BASE64, HEXLOWER};
use serde_json::{Map, Value, json};
use thalweg::consumer::ConsumedRecord;
use thalweg::fetch::Record;
use thalweg::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};

use crate::text::{DisplayBytes, csv_cell, escape_for_terminal};
use crate::units::time_text;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// The value and a newline. On a terminal, control characters are escaped
    #[default]
    Text,
    /// One JSON object per line. Non-UTF-8 data is base64-encoded, in a field whose name ends in _base64
    Json,
    /// The value in hexadecimal
    Hex,
    /// Comma-separated values with a header row
    Csv,
}

/// A column that can be printed before a record's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Column {
    Partition,
    Offset,
    Time,
    Key,
    Headers,
}

/// A record that can be printed, whether it borrows or owns its bytes.
pub(crate) trait PrintableRecord {
    fn offset(&self) -> Offset;
    fn timestamp(&self) -> Timestamp;
    fn key(&self) -> Option<&[u8]>;
    fn value(&self) -> Option<&[u8]>;
    fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)>;
}

impl PrintableRecord for Record<'_> {
    fn offset(&self) -> Offset {
        self.offset()
    }

    fn timestamp(&self) -> Timestamp {
        self.timestamp()
    }

    fn key(&self) -> Option<&[u8]> {
        self.key()
    }

    fn value(&self) -> Option<&[u8]> {
        self.value()
    }

    fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.headers().map(|header| (header.key_bytes(), header.value()))
    }
}

impl PrintableRecord for ConsumedRecord {
    fn offset(&self) -> Offset {
        self.offset
    }

    fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    fn key(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }

    fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref()))
    }
}

/// The format and columns in which records are printed.
#[derive(Clone, Debug)]
pub(crate) struct RecordFormat {
    pub(crate) format: Format,
    pub(crate) columns: Vec<Column>,
    /// The text printed after each column.
    pub(crate) separator: String,
    /// Whether to escape control characters, because the output is a terminal.
    pub(crate) escape_control_chars: bool,
}

impl RecordFormat {
    /// Prints the header row, if the format has one.
    pub(crate) fn print_header(&self, out: &mut dyn Write) -> io::Result<()> {
        match self.format {
            Format::Csv => writeln!(out, "topic,partition,offset,time,key,value"),
            _ => Ok(()),
        }
    }

    pub(crate) fn print(
        &self,
        out: &mut dyn Write,
        partition: &TopicPartition,
        record: &impl PrintableRecord,
    ) -> io::Result<()> {
        match self.format {
            Format::Json => {
                let line = as_json(partition, record).to_string();
                writeln!(out, "{}", if self.escape_control_chars { escape_for_terminal(&line) } else { line })
            }
            Format::Csv => {
                let text = |bytes: Option<&[u8]>| {
                    let text = DisplayBytes {
                        bytes: bytes.unwrap_or_default(),
                        escape_control_chars: self.escape_control_chars,
                    }
                    .to_string();
                    csv_cell(&text)
                };
                let (topic, number) = (partition.topic(), partition.partition());
                let (time, offset) = (format_record_timestamp(record), record.offset());
                writeln!(out, "{topic},{number},{offset},{time},{},{}", text(record.key()), text(record.value()))
            }
            Format::Text | Format::Hex => {
                for column in &self.columns {
                    self.print_column(out, *column, partition, record)?;
                    out.write_all(self.separator.as_bytes())?;
                }
                self.print_bytes(out, record.value())?;
                out.write_all(b"\n")
            }
        }
    }

    fn print_column(
        &self,
        out: &mut dyn Write,
        column: Column,
        partition: &TopicPartition,
        record: &impl PrintableRecord,
    ) -> io::Result<()> {
        match column {
            Column::Partition => write!(out, "{partition}"),
            Column::Offset => write!(out, "{}", record.offset()),
            Column::Time => out.write_all(format_record_timestamp(record).as_bytes()),
            Column::Key => self.print_bytes(out, record.key()),
            Column::Headers => {
                for (index, (name, value)) in record.headers().enumerate() {
                    if 0 < index {
                        out.write_all(b",")?;
                    }
                    self.print_bytes(out, Some(name))?;
                    out.write_all(b":")?;
                    self.print_bytes(out, value)?;
                }
                Ok(())
            }
        }
    }

    fn print_bytes(&self, out: &mut dyn Write, bytes: Option<&[u8]>) -> io::Result<()> {
        match bytes {
            None => out.write_all(b"null"),
            Some(bytes) if self.format == Format::Hex => out.write_all(HEXLOWER.encode(bytes).as_bytes()),
            Some(bytes) if self.escape_control_chars => {
                write!(out, "{}", DisplayBytes { bytes, escape_control_chars: true })
            }
            Some(bytes) => out.write_all(bytes),
        }
    }
}

fn format_record_timestamp(record: &impl PrintableRecord) -> String {
    if record.timestamp() == NO_TIMESTAMP { String::new() } else { time_text(record.timestamp()) }
}

pub(crate) fn as_json(partition: &TopicPartition, record: &impl PrintableRecord) -> Value {
    let mut object = Map::new();
    object.insert("topic".into(), partition.topic().into());
    object.insert("partition".into(), partition.partition().into());
    object.insert("offset".into(), record.offset().into());
    object.insert("timestamp".into(), record.timestamp().into());
    insert_as_text_or_base64(&mut object, "key", record.key());
    insert_as_text_or_base64(&mut object, "value", record.value());
    let headers = record.headers().map(|(name, value)| {
        let mut found = Map::new();
        insert_as_text_or_base64(&mut found, "key", Some(name));
        insert_as_text_or_base64(&mut found, "value", value);
        Value::Object(found)
    });
    let headers: Vec<Value> = headers.collect();
    if !headers.is_empty() {
        object.insert("headers".into(), json!(headers));
    }
    Value::Object(object)
}

/// Inserts `bytes` as text under `name`, or base64-encoded under `name_base64` if they are not UTF-8.
pub(crate) fn insert_as_text_or_base64(object: &mut Map<String, Value>, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| BASE64.encode(bytes))) {
        None => object.insert(name.into(), Value::Null),
        Some(Ok(text)) => object.insert(name.into(), text.into()),
        Some(Err(base64)) => object.insert(format!("{name}_base64"), base64.into()),
    };
}
