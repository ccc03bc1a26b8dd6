//! Settings that commit e2b94075 added. `settings.tsv` has the notation of the first release's table.

use thalweg::BrokerConfig;
use thalweg::replica::RestoreOptions;

use crate::settings::{check_accepted, check_defaults};

const TABLE: &str = include_str!("settings.tsv");

#[test]
fn defaults_are_unchanged() {
    check_defaults(TABLE);
    assert_eq!(RestoreOptions::new().pause_queues(false), RestoreOptions::new());
}

#[test]
fn ranges_are_still_accepted() {
    assert!(check_accepted(TABLE) > 25);
}

/// The table checks keys one at a time, but this value is valid only with a URL.
#[test]
fn restore_if_missing_is_still_accepted() {
    let config = BrokerConfig::from_properties([("replica.url", "backup"), ("replica.restore.if.missing", "true")]);
    assert_eq!(config.unwrap(), BrokerConfig::new().replica_url("backup").replica_restore_if_missing(true));
}
