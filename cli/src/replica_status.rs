//! The state of an application's replica, as the command, the health check and the pages show it.

use std::fmt;

use serde_json::{Value, json};
use thalweg::Connection;
use thalweg::replica::{ReplicaState, ReplicaStats};

use crate::hint::with_directory;
use crate::units::{age_text, bytes_text, pluralize, time_text};

#[derive(Clone, Debug)]
pub(crate) struct ReplicaStatus(pub(crate) ReplicaStats);

impl ReplicaStatus {
    /// Returns `None` if the application has no replica.
    pub(crate) fn of(application: &Connection) -> thalweg::Result<Option<Self>> {
        Ok(application.replica_stats()?.map(ReplicaStatus))
    }

    /// Returns what keeps the replica from protecting the data now, if anything does.
    pub(crate) fn problem(&self) -> Option<String> {
        let ReplicaStats { state, last_error, damaged_objects, .. } = &self.0;
        let error = last_error.as_ref().filter(|_| matches!(state, ReplicaState::Failing | ReplicaState::Fenced));
        let damage =
            || format!("the daily check has found {}", pluralize(*damaged_objects, "missing or damaged object"));
        error.map(|(_, error)| self.error_text(error)).or_else(|| (0 < *damaged_objects).then(damage))
    }

    pub(crate) fn last_error_text(&self) -> Option<String> {
        self.0
            .last_error
            .as_ref()
            .map(|(time, error)| format!("last error, at {}: {}", time_text(*time), self.error_text(error)))
    }

    fn error_text(&self, error: impl fmt::Display) -> String {
        if self.0.state == ReplicaState::Fenced { with_directory(error) } else { error.to_string() }
    }

    pub(crate) fn lag_text(&self) -> String {
        match self.0.lag.is_zero() {
            true => "up to date".to_owned(),
            false => format!("{} and {} behind", age_text(self.0.lag.as_secs_f64()), bytes_text(self.0.lag_bytes)),
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        let stats = &self.0;
        json!({
            "state": stats.state.name(), "lag_seconds": stats.lag.as_secs_f64(), "lag_bytes": stats.lag_bytes,
            "newest_point": stats.newest_point,
            "last_error": stats.last_error.as_ref().map(|(time, error)| json!({"time": time, "error": error})),
            "requests": stats.requests, "gap_records": stats.gap_records, "damaged_objects": stats.damaged_objects,
        })
    }

    pub(crate) fn details(&self) -> String {
        let newest = self.0.newest_point.map_or("none since the start".to_owned(), time_text);
        let (requests, gaps) = (pluralize(self.0.requests, "request"), pluralize(self.0.gap_records, "record"));
        format!("newest point: {newest}; {requests}; {gaps} deleted before a point had them")
    }
}

impl fmt::Display for ReplicaStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the replica is {}, {}", self.0.state.name(), self.lag_text())?;
        self.last_error_text().map_or(Ok(()), |error| write!(f, "; {error}"))
    }
}
