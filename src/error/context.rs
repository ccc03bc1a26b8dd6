//! The parts of an error apart from its kind, in a form that can be sent to another process.

use std::io;
use std::path::PathBuf;

use super::exhausted::ExhaustedResource;
use super::{Error, ErrorKind};
use crate::types::TopicPartition;

#[derive(Debug)]
pub(crate) struct ErrorContext {
    pub(crate) partition: Option<TopicPartition>,
    pub(crate) file: Option<PathBuf>,
    pub(crate) file_pos: Option<u64>,
    pub(crate) exhausted_resource: Option<ExhaustedResource>,
    /// The message of the source.
    pub(crate) source: Option<String>,
    /// The source's `errno`, which means the same to every process of a machine.
    pub(crate) os_error: Option<i32>,
}

impl Error {
    pub(crate) fn context(&self) -> ErrorContext {
        ErrorContext {
            partition: self.0.partition.clone(),
            file: self.0.file.clone(),
            file_pos: self.0.file_pos,
            exhausted_resource: self.0.exhausted_resource,
            source: self.0.source.as_ref().map(ToString::to_string),
            os_error: self.io_source().and_then(io::Error::raw_os_error),
        }
    }

    pub(crate) fn with_context(kind: ErrorKind, context: ErrorContext) -> Self {
        let ErrorContext { partition, file, file_pos, exhausted_resource, source, os_error } = context;
        let error = Error::new(kind).modify_inner(|inner| {
            inner.partition = partition;
            inner.file = file;
            inner.file_pos = file_pos;
            inner.exhausted_resource = exhausted_resource;
        });
        match (os_error, source) {
            (Some(code), _) => error.caused_by(io::Error::from_raw_os_error(code)),
            (None, Some(message)) => error.caused_by_boxed(message.into()),
            (None, None) => error,
        }
    }
}
