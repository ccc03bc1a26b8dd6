//! Settings that commit 58814e4d added. `settings.tsv` has the notation of the first release's table.

use std::time::Duration;

use thalweg::ConnectionConfig;
use thalweg::admin::RepairOptions;
use thalweg::queue::{Priority, QueueConfig};

use crate::settings::{check_accepted, check_defaults};

const TABLE: &str = include_str!("settings.tsv");

#[test]
fn defaults_are_unchanged() {
    check_defaults(TABLE);
}

#[test]
fn ranges_are_still_accepted() {
    assert!(check_accepted(TABLE) > 40);
}

/// These types have no getters, so the test sets every default explicitly and expects the settings to stay the same.
#[test]
fn defaults_without_a_key_are_unchanged() {
    let connection = ConnectionConfig::new().connect_timeout(Duration::ZERO).reconnect_timeout(Duration::from_secs(60));
    assert_eq!(connection, ConnectionConfig::default());
    let queue = QueueConfig::new()
        .max_attempts(5)
        .retry_backoff(Duration::from_secs(1))
        .job_timeout(Duration::from_secs(300))
        .rate_limit_burst(1)
        .outcome_retention(Duration::from_secs(86_400))
        .max_result_bytes(65_536)
        .max_unique_keys(1_000_000)
        .cancel_grace(Duration::from_secs(10));
    assert_eq!(format!("{queue:?}"), format!("{:?}", QueueConfig::new()));
    assert_eq!(format!("{:?}", RepairOptions::new().drop_damaged(false)), format!("{:?}", RepairOptions::new()));
    assert_eq!(Priority::default(), Priority::Normal);
}

#[cfg(feature = "cron")]
#[test]
fn recurrence_defaults_are_unchanged() {
    use thalweg::queue::{MissedRuns, Recurrence};

    let plain = Recurrence::cron("0 7 * * *");
    assert_eq!(plain.clone().time_zone("UTC").missed_runs(MissedRuns::Once).priority(Priority::Normal), plain);
    assert_ne!(plain.clone().allow_overlap(), plain);
    assert_eq!(MissedRuns::default(), MissedRuns::Once);
}
