//! Validation of the broker's group settings against each other.

use super::settings::BrokerConfig;
use crate::config::keys::{SettingValue, invalid_config_error};
use crate::error::Result;
use crate::types::whole_millis;

/// The maximum length, in bytes, of the metadata string in an offset commit record.
const OFFSET_METADATA_LEN_MAX: usize = i16::MAX as usize;

/// The names of the server-side assignors.
pub(super) const ASSIGNORS: [&str; 2] = ["uniform", "range"];

/// Returns whether `names` is a valid `group.consumer.assignors`: known assignors, at least one, without duplicates.
pub(super) fn is_valid_assignor_list(names: &[String]) -> bool {
    let is_new = |(at, name): (usize, &String)| !names.iter().take(at).any(|other| other == name);
    !names.is_empty()
        && names.iter().all(|name| ASSIGNORS.contains(&name.as_str()))
        && names.iter().enumerate().all(is_new)
}

impl BrokerConfig {
    /// Fails with `InvalidConfig` if group settings conflict.
    ///
    /// Follows the constructor of Kafka's `GroupCoordinatorConfig`, except that Kafka does not compare the session
    /// timeout bounds of the classic protocol.
    pub(super) fn check_groups(&self) -> Result<()> {
        if OFFSET_METADATA_LEN_MAX < self.offset_metadata_max_bytes {
            tracing::warn!(
                "offset.metadata.max.bytes is {}, but an offset commit record holds at most {OFFSET_METADATA_LEN_MAX} \
                 bytes of metadata; longer metadata will be rejected",
                self.offset_metadata_max_bytes
            );
        }
        let (session, heartbeat) = (self.group_consumer_session_timeout, self.group_consumer_heartbeat_interval);
        let sessions = self.group_consumer_min_session_timeout..=self.group_consumer_max_session_timeout;
        let heartbeats = self.group_consumer_min_heartbeat_interval..=self.group_consumer_max_heartbeat_interval;
        let (key, value, expected) = if self.group_max_session_timeout < self.group_min_session_timeout {
            ("group.max.session.timeout.ms", self.group_max_session_timeout, "at least group.min.session.timeout.ms")
        } else if !sessions.contains(&session) {
            const EXPECTED: &str = "group.consumer.min.session.timeout.ms to group.consumer.max.session.timeout.ms";
            ("group.consumer.session.timeout.ms", session, EXPECTED)
        } else if !heartbeats.contains(&heartbeat) {
            const EXPECTED: &str =
                "group.consumer.min.heartbeat.interval.ms to group.consumer.max.heartbeat.interval.ms";
            ("group.consumer.heartbeat.interval.ms", heartbeat, EXPECTED)
        } else if session <= heartbeat {
            ("group.consumer.heartbeat.interval.ms", heartbeat, "less than group.consumer.session.timeout.ms")
        } else {
            return Ok(());
        };
        Err(invalid_config_error(key, &whole_millis(value).to_string(), expected))
    }
}

/// A comma-separated list of names.
impl SettingValue for Vec<String> {
    fn to_text(&self) -> Option<String> {
        Some(self.join(","))
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(text.split(',').map(|name| name.trim().to_owned()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MAX_PARTITIONS;

    fn read(properties: &[(&str, &str)]) -> Result<BrokerConfig> {
        BrokerConfig::from_properties(properties.iter().copied())
    }

    #[test]
    fn session_timeout_and_heartbeat_interval_must_be_within_bounds() {
        let (session, heartbeat) = ("group.consumer.session.timeout.ms", "group.consumer.heartbeat.interval.ms");
        let (session_min, session_max) =
            ("group.consumer.min.session.timeout.ms", "group.consumer.max.session.timeout.ms");
        let (heartbeat_min, heartbeat_max) =
            ("group.consumer.min.heartbeat.interval.ms", "group.consumer.max.heartbeat.interval.ms");
        type Row<'a> = (&'a [(&'a str, &'a str)], Option<&'a str>);
        let table: &[Row<'_>] = &[
            (&[("group.min.session.timeout.ms", "1800000")], None),
            (&[("group.min.session.timeout.ms", "1800001")], Some("group.max.session.timeout.ms cannot be 1800000: ")),
            (&[(session, "60000")], None),
            (&[(session, "60001")], Some("group.consumer.session.timeout.ms cannot be 60001: ")),
            (&[(session, "44999")], Some("group.consumer.session.timeout.ms cannot be 44999: ")),
            (&[(session, "44999"), (session_min, "44999")], None),
            (&[(session_max, "44999")], Some("group.consumer.session.timeout.ms cannot be 45000: ")),
            (&[(heartbeat, "15000")], None),
            (&[(heartbeat, "15001")], Some("group.consumer.heartbeat.interval.ms cannot be 15001: ")),
            (&[(heartbeat, "4999")], Some("group.consumer.heartbeat.interval.ms cannot be 4999: ")),
            (&[(heartbeat, "4999"), (heartbeat_min, "1")], None),
            (&[(heartbeat, "44999"), (heartbeat_max, "50000")], None),
            (
                &[(heartbeat, "45000"), (heartbeat_max, "50000")],
                Some("group.consumer.heartbeat.interval.ms cannot be 45000: expected less than "),
            ),
        ];
        for (properties, expected_error) in table {
            let outcome = read(properties).map_err(|error| error.to_string());
            match expected_error {
                None => assert!(outcome.is_ok(), "{properties:?}: {outcome:?}"),
                Some(expected_error) => {
                    assert!(outcome.as_ref().is_err_and(|error| error.starts_with(expected_error)), "{outcome:?}")
                }
            }
        }
        for key in [session, session_min, session_max, heartbeat, heartbeat_min, heartbeat_max] {
            for rejected in ["0", "2147483648"] {
                let error = read(&[(key, rejected)]).unwrap_err().to_string();
                assert!(error.ends_with("expected 1 to 2147483647 milliseconds"), "{error}");
            }
        }
    }

    #[test]
    fn assignors_must_be_known_and_unique() {
        let assignors =
            |text| read(&[("group.consumer.assignors", text)]).map(|config| config.group_consumer_assignors);
        assert_eq!(assignors("range, uniform").unwrap(), ["range", "uniform"]);
        for wrong in ["", "range,", "sticky", "range,range", "Range"] {
            assert!(assignors(wrong).is_err(), "{wrong}");
        }
        assert!(BrokerConfig::new().group_consumer_assignors([""; 0]).check().is_err());
    }

    #[test]
    fn group_migration_policy_accepts_only_the_value_disabled() {
        let policy = "group.consumer.migration.policy";
        assert_eq!(read(&[(policy, "DISABLED")]).unwrap(), BrokerConfig::new());
        for other in ["bidirectional", "upgrade", "downgrade", ""] {
            assert!(read(&[(policy, other)]).unwrap_err().to_string().contains("expected disabled"), "{other}");
        }
    }

    #[test]
    fn offsets_topic_partition_count_is_limited_to_max_partitions() {
        BrokerConfig::new().offsets_topic_num_partitions(MAX_PARTITIONS).check().unwrap();
        BrokerConfig::new().offsets_topic_num_partitions(MAX_PARTITIONS + 1).check().unwrap_err();
    }
}
