//! The conversion of a line of input to a record.

use data_encoding::BASE64;
use serde_json::{Map, Value};
use thalweg::{ProducerRecord, Timestamp};

use crate::units::other_reading_of_number;

/// How lines are read, and what is added to each record.
#[derive(Debug, Default)]
pub(crate) struct LineFormat<'a> {
    pub(crate) topic: &'a str,
    /// Whether each line is a JSON object, as `consume --json` prints it.
    pub(crate) is_json: bool,
    /// Whether the input is neither decoded nor trimmed.
    pub(crate) is_raw: bool,
    pub(crate) key_separator: Option<String>,
    pub(crate) header_syntax: Option<HeaderSyntax>,
    /// The text that stands for a null key, value or header value.
    pub(crate) null_marker: Option<&'a str>,
    pub(crate) headers: Vec<(&'a str, &'a str)>,
    pub(crate) timestamp: Option<Timestamp>,
}

/// The syntax of the headers at the start of a line, as in Kafka's console producer.
#[derive(Debug)]
pub(crate) struct HeaderSyntax {
    pub(crate) terminator: String,
    pub(crate) separator: String,
    pub(crate) value_separator: String,
}

/// The content of a JSON line.
#[derive(Debug, Default)]
pub(super) struct JsonRecord {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
    partition: Option<i32>,
    timestamp: Option<Timestamp>,
}

impl LineFormat<'_> {
    /// Returns whether a line has no content. Spaces are content only if they can be a whole record.
    pub(super) fn is_blank(&self, line: &[u8]) -> bool {
        let lacks_key = || self.key_separator.as_ref().is_some_and(|separator| split_once(line, separator).is_none());
        line.is_empty() || line.trim_ascii().is_empty() && (self.is_json || lacks_key())
    }

    /// Converts a line for a topic with this many partitions. `storage` holds what a JSON line decodes to.
    pub(super) fn record<'b>(
        &'b self,
        line: &'b [u8],
        partitions: i32,
        storage: &'b mut JsonRecord,
    ) -> Result<ProducerRecord<'b>, String> {
        let record = if self.is_json {
            *storage = JsonRecord::parse(line)?;
            storage.to_record(self.topic, partitions)
        } else {
            self.record_from_text(line)?
        };
        let record = self.timestamp.into_iter().fold(record, ProducerRecord::timestamp);
        Ok(self.headers.iter().fold(record, |record, (name, value)| record.header(name, Some(*value))))
    }

    fn record_from_text<'b>(&'b self, mut line: &'b [u8]) -> Result<ProducerRecord<'b>, String> {
        let unless_null =
            |text: &'b [u8]| Some(text).filter(|text| self.null_marker.is_none_or(|null| null.as_bytes() != *text));
        let mut headers = Vec::new();
        if let Some(syntax) = &self.header_syntax {
            let (text, rest) = split_once(line, &syntax.terminator).ok_or("it has no delimiter after its headers")?;
            let (mut remaining, next_line) = (unless_null(text), rest);
            while let Some(text) = remaining {
                let (header, rest) =
                    split_once(text, &syntax.separator).map_or((text, None), |(one, rest)| (one, Some(rest)));
                let (name, value) =
                    split_once(header, &syntax.value_separator).ok_or("a header has no separator before its value")?;
                headers
                    .push((str::from_utf8(name).map_err(|_| "the name of a header is not UTF-8")?, unless_null(value)));
                remaining = rest;
            }
            line = next_line;
        }
        let (key, value) = match &self.key_separator {
            Some(separator) => {
                let (key, value) = split_once(line, separator).ok_or("it has no separator between key and value")?;
                (unless_null(key), value)
            }
            None => (None, line),
        };
        let record = ProducerRecord::from_parts(self.topic, key, unless_null(value));
        Ok(headers.into_iter().fold(record, |record, (name, value)| record.header(name, value)))
    }
}

fn split_once<'a>(bytes: &'a [u8], separator: &str) -> Option<(&'a [u8], &'a [u8])> {
    let index = bytes.windows(separator.len()).position(|part| part == separator.as_bytes())?;
    Some((&bytes[..index], &bytes[index + separator.len()..]))
}

impl JsonRecord {
    fn parse(line: &[u8]) -> Result<Self, String> {
        let mut object: Map<String, Value> =
            serde_json::from_slice(line).map_err(|error| format!("it is not a JSON object: {error}"))?;
        if !object.contains_key("value") && !object.contains_key("value_base64") {
            return Err("it has no field `value`; without --format json, the whole line becomes the value".to_owned());
        }
        let mut record = JsonRecord {
            key: take_bytes(&mut object, "key")?,
            value: take_bytes(&mut object, "value")?,
            ..JsonRecord::default()
        };
        let is_exported = object.contains_key("offset"); // its timestamp is then in milliseconds, whatever it looks like
        for (name, value) in object {
            let invalid = |expected: &str| format!("its field `{name}` must be {expected}");
            match (name.as_str(), value) {
                ("topic" | "offset" | "attempts" | "last_failure", _)
                | ("timestamp" | "partition" | "headers", Value::Null) => {}
                ("timestamp", value)
                    if !is_exported && let Some(reading) = value.as_i64().and_then(other_reading_of_number) =>
                {
                    return Err(invalid(&format!(
                        "milliseconds since 1970, but {}",
                        reading.split(':').next().unwrap_or_default()
                    )));
                }
                ("timestamp", value) => {
                    record.timestamp = Some(value.as_i64().ok_or_else(|| invalid("milliseconds since 1970"))?)
                        .filter(|time| *time != -1);
                }
                ("partition", value) => {
                    record.partition = Some(
                        value
                            .as_u64()
                            .and_then(|number| number.try_into().ok())
                            .ok_or_else(|| invalid("a partition number"))?,
                    );
                }
                ("headers", Value::Array(headers)) => {
                    record.headers = headers.into_iter().map(parse_header).collect::<Result<_, _>>()?
                }
                ("headers", _) => return Err(invalid("an array of objects with `key` and `value`")),
                _ => return Err(format!("it has the unknown field {name:?}")),
            }
        }
        Ok(record)
    }

    /// A record with a key goes to the partition of that key, so that later records with the key find it there.
    fn to_record<'a>(&'a self, topic: &'a str, partitions: i32) -> ProducerRecord<'a> {
        let record = ProducerRecord::from_parts(topic, self.key.as_deref(), self.value.as_deref());
        let partition = self.partition.filter(|number| self.key.is_none() && *number < partitions);
        let record = partition.into_iter().fold(record, ProducerRecord::partition);
        let record = self.timestamp.into_iter().fold(record, ProducerRecord::timestamp);
        self.headers.iter().fold(record, |record, (name, value)| record.header(name, value.as_deref()))
    }
}

fn parse_header(header: Value) -> Result<(String, Option<Vec<u8>>), String> {
    let Value::Object(mut header) = header else {
        return Err("a header is not an object with `key` and `value`".to_owned());
    };
    let name = take_bytes(&mut header, "key")?.and_then(|name| String::from_utf8(name).ok());
    let parsed = (name.ok_or("a header has no `key` in UTF-8")?, take_bytes(&mut header, "value")?);
    header.keys().next().map_or(Ok(parsed), |field| Err(format!("a header has the unknown field {field:?}")))
}

/// Removes the field `name`, or `name_base64`, and returns its bytes.
fn take_bytes(object: &mut Map<String, Value>, name: &str) -> Result<Option<Vec<u8>>, String> {
    match (object.remove(name), object.remove(&format!("{name}_base64"))) {
        (None | Some(Value::Null), None) => Ok(None),
        (Some(Value::String(text)), None) => Ok(Some(text.into_bytes())),
        (None, Some(Value::String(text))) => BASE64
            .decode(text.as_bytes())
            .map(Some)
            .map_err(|error| format!("its field `{name}_base64` is not base64: {error}")),
        _ => Err(format!("it must have `{name}` as a string or null, or `{name}_base64` as a string")),
    }
}
