//! The URLs of the pages.

use std::fmt;
use std::sync::OnceLock;

use maud::{Output, ToHtml};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use thalweg::Offset;
use thalweg::queue::{JobId, JobPosition};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The path of the public URL, with which every link begins. A process serves one set of pages.
static PREFIX: OnceLock<String> = OnceLock::new();

pub(super) fn set_prefix(prefix: &str) {
    PREFIX.get_or_init(|| prefix.to_owned());
}

/// A path on this server with its query, in encoded form.
#[derive(Clone, Debug)]
pub(super) struct Url {
    path: String,
    query: String,
}

impl Url {
    pub(super) fn from_encoded_path(path: &str) -> Self {
        // A browser would read what follows two slashes as a host.
        Url { path: format!("/{}", path.trim_start_matches(['/', '\\'])), query: String::new() }
    }

    pub(super) fn join(mut self, segment: impl fmt::Display) -> Self {
        self.path += &format!("/{}", utf8_percent_encode(&segment.to_string(), RESERVED));
        self
    }

    pub(super) fn with(mut self, name: &str, value: impl fmt::Display) -> Self {
        let (separator, value) = (if self.query.is_empty() { '?' } else { '&' }, value.to_string());
        self.query +=
            &format!("{separator}{}={}", utf8_percent_encode(name, RESERVED), utf8_percent_encode(&value, RESERVED));
        self
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", PREFIX.get().map_or("", String::as_str), self.path, self.query)
    }
}

impl ToHtml for Url {
    fn append_html_to(&self, output: &mut Output) {
        output.push(self.to_string());
    }
}

pub(super) fn queue(name: &str) -> Url {
    Url::from_encoded_path("queues").join(name)
}

pub(super) fn job(queue_name: &str, id: JobId) -> Url {
    queue(queue_name).join("jobs").join(id)
}

pub(super) fn dead_letter(queue_name: &str, position: JobPosition) -> Url {
    queue(queue_name).join("dead").join(position)
}

pub(super) fn topic(name: &str) -> Url {
    Url::from_encoded_path("topics").join(name)
}

pub(super) fn record(topic_name: &str, partition: i32, offset: Offset) -> Url {
    topic(topic_name).join(partition).join(offset)
}

/// A group can have any name, but a browser resolves the path segments `.` and `..`. Those names get a `~` in front, and so do
/// names that already start with one.
pub(super) fn group(name: &str) -> Url {
    let needs_prefix = matches!(name, "" | "." | "..") || name.starts_with('~');
    Url::from_encoded_path("groups").join(format_args!("{}{name}", if needs_prefix { "~" } else { "" }))
}

/// Returns the name of a group from the segment in its URL.
pub(super) fn group_name(segment: &str) -> &str {
    segment.strip_prefix('~').unwrap_or(segment)
}
