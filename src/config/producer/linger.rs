//! The value of `linger.ms`.

use std::time::Duration;

use crate::config::keys::SettingValue;

/// Kafka's default of `linger.ms`.
pub(crate) const DEFAULT_LINGER: Duration = Duration::from_millis(5);

/// The time that the application has set, if any. It prints as Kafka's default otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::config) struct Linger(pub(super) Option<Duration>);

impl Linger {
    pub(super) fn time(self) -> Duration {
        self.0.unwrap_or(DEFAULT_LINGER)
    }
}

impl SettingValue for Linger {
    fn to_text(&self) -> Option<String> {
        self.time().to_text()
    }

    fn from_text(text: &str) -> Option<Self> {
        Duration::from_text(text).map(|time| Linger(Some(time)))
    }
}
