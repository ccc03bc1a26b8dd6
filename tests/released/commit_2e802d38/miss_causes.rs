//! The names that metrics and JSON give to the causes of missed records. Alerts and scripts match on them.

use thalweg::admin::MissCause;

#[test]
fn names_are_unchanged() {
    for (cause, name) in [
        (MissCause::RetentionMs, "retention.ms"),
        (MissCause::RetentionBytes, "retention.bytes"),
        (MissCause::DropOldest, "store.full.policy"),
        (MissCause::DeleteRecords, "delete_records"),
        (MissCause::TombstoneExpiry, "delete.retention.ms"),
        (MissCause::AutoOffsetReset, "auto.offset.reset"),
        (MissCause::OffsetExpiry, "offsets.retention.minutes"),
        (MissCause::DeliveryLimit, "share.delivery.count.limit"),
        (MissCause::RejectedWhenDue, "rejected"),
        (MissCause::PurgeOnFullDisk, "purge"),
        (MissCause::ResultWithoutSpace, "result"),
        (MissCause::Corruption, "corruption"),
        (MissCause::DeletedOnCluster, "cluster"),
        (MissCause::Unknown, "unknown"),
    ] {
        assert_eq!(cause.name(), name);
    }
}
