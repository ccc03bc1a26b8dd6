//! Settings and values that commit b18ebf37 added. `settings.tsv` has the notation of the first release's table.

use crate::settings::{check_accepted, check_defaults};

const TABLE: &str = include_str!("settings.tsv");

#[test]
fn defaults_are_unchanged() {
    check_defaults(TABLE);
}

#[test]
fn values_are_still_accepted() {
    assert_eq!(check_accepted(TABLE), 5);
}
