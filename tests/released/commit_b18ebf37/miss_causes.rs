//! The names of the causes of missed records that this release added.

use thalweg::admin::MissCause;

#[test]
fn names_are_unchanged() {
    for (cause, name) in [
        (MissCause::RetentionGroups, "retention.groups"),
        (MissCause::OutcomeWithoutSpace, "outcome"),
        (MissCause::UniqueKeyWithoutSpace, "unique_key"),
    ] {
        assert_eq!(cause.name(), name);
    }
}
