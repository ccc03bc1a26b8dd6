//! Checks that the layers above `topic` do not discard the error of an unavailable topic or partition by accident.

use std::path::Path;

use crate::layering::{sources, without_tests};

/// The files that discard such errors, with the number of places and the reason why no answer or decision depends on them.
const REVIEWED: &[(&str, usize, &str)] = &[
    ("broker/broker.rs", 1, "`topics` cannot fail, and refers to `try_topics`"),
    ("broker/admin/compaction.rs", 1, "an unreadable topic is not compacted"),
    ("broker/monitoring/metrics.rs", 1, "unreadable topics are reported separately"),
    ("broker/monitoring/misses.rs", 2, "a partition that has had a deletion is open, unless its topic was deleted"),
    ("broker/monitoring/stats.rs", 1, "unreadable topics are counted separately"),
    ("consumer/local/membership/classic.rs", 1, "the subscription reports the error"),
    ("consumer/local/membership/leader.rs", 1, "the subscription reports the error"),
    ("consumer/local/membership/reconciliation.rs", 2, "the subscription reports the error"),
    ("consumer/local/positions/recreated_topics.rs", 2, "a topic that was just created is readable"),
    ("consumer/local/subscription.rs", 1, "unreadable topics are checked separately"),
    ("group/coordinator/administration.rs", 1, "only readable topics are assigned"),
    ("group/coordinator/misses.rs", 4, "nothing is deleted from an unavailable partition, and no offset in it expires"),
    ("group/coordinator/mod.rs", 3, "the append or the fetch returns the error"),
    ("group/coordinator/offset_deletion.rs", 3, "an offset in an unavailable partition does not expire"),
    ("group/coordinator/progress.rs", 1, "a mirror has positions only in readable topics"),
    ("group/coordinator/start_offsets.rs", 2, "a topic that was just created or has a position is readable"),
    ("group/modern/topics_image.rs", 2, "the subscription reports the error"),
    ("jobs/lost.rs", 2, "without the record, finished jobs become unknown"),
    ("jobs/registry.rs", 6, "an unreadable queue fails its calls, and has its own metric; a deletion reports twice"),
    ("kafka/mirror/config.rs", 1, "unreadable topics are reported separately"),
    ("kafka/mirror/groups.rs", 1, "mirrored topics are readable"),
    ("kafka/mirror/preview.rs", 1, "an unreadable topic that would be migrated is an error before"),
    ("kafka/mirror/retention.rs", 1, "mirrored topics are readable"),
    ("kafka/mirror/runner/deletion.rs", 2, "mirrored topics are readable"),
    ("kafka/mirror/runner/to_cluster.rs", 1, "the source reports the unreadable topics"),
    ("queue/browser/calls.rs", 1, "it only adds queues to those of the listed groups"),
    ("queue/redrive.rs", 1, "the job goes to the topic that the caller has named"),
    ("schedule/schedule.rs", 1, "calls that need the schedule return the error"),
    ("server/handlers/cluster.rs", 1, "Kafka also omits offline logs from `DescribeLogDirs`"),
    ("server/handlers/fetch/read.rs", 1, "the partition was just read"),
    ("server/handlers/group_configs.rs", 1, "an error only demands a further permission"),
    ("server/handlers/metadata.rs", 2, "unreadable topics are listed and looked up separately"),
    ("server/handlers/produce.rs", 2, "only writable partitions matter"),
    ("server/handlers/share_offsets.rs", 1, "the leader epoch is reported as unknown"),
    ("server/resource_limits.rs", 2, "an unopened log has no producers in memory"),
    ("server/store_limit.rs", 1, "an unavailable partition gets no reserve, and its append returns the error"),
    ("share/dead_letters/topic.rs", 1, "every open repeats the upgrade"),
    ("share/group.rs", 1, "an unreadable queue delivers nothing"),
    ("share/groups.rs", 1, "the state of other topics is preserved"),
    ("share/queue/controls.rs", 2, "`check_queue_is_readable` stops the priorities of an unreadable queue"),
    ("share/retention.rs", 5, "an error keeps all records"),
    ("transaction/acknowledged.rs", 2, "the commit fails, and the next open checks again"),
    ("transaction/record_ends.rs", 2, "the partition stays listed until it has its marker"),
    ("transaction/recovery.rs", 2, "the open that loads the partition recovers it"),
    ("transaction/staged_commit.rs", 4, "the ordinary commit fails, or a later open writes the marker"),
    ("transaction/state_log.rs", 1, "older releases stay locked out"),
    ("transaction/wire.rs", 1, "the records were just appended"),
];

/// Counts the lists of only the readable topics, and the lookups of a topic, partition or log whose error is dropped.
fn count_discarded_errors(code: &str) -> usize {
    let code: String = code.lines().flat_map(|line| line.split("//").next().unwrap().split_whitespace()).collect();
    let lookups = [".log(", "topics.get(", "topics.partition("].into_iter().flat_map(|call| code.match_indices(call));
    let discarded = lookups.filter(|(at, _)| {
        let (before, call) = code.split_at(*at);
        let mut depth = 0;
        let is_end_of_call = |character| {
            depth += i32::from(character == '(') - i32::from(character == ')');
            character == ')' && depth == 0
        };
        let after = call.split_once(is_end_of_call).unwrap().1;
        let statement = before.rsplit([';', '{', '}']).next().unwrap();
        [".ok()", ".is_ok", ".is_err()"].iter().any(|method| after.starts_with(method))
            || ["letOk(", "let(Ok("].iter().any(|pattern| statement.contains(pattern))
    });
    discarded.count() + code.matches("topics.all()").count()
}

#[test]
fn errors_of_unavailable_partitions_are_discarded_only_in_reviewed_places() {
    let mut unreviewed = Vec::new();
    for (path, text) in sources().iter().filter(|(path, _)| !path.starts_with("topic")) {
        let reviewed = REVIEWED.iter().find(|(file, ..)| path == Path::new(file)).map_or(0, |(_, count, _)| *count);
        let count = count_discarded_errors(without_tests(text));
        if reviewed < count {
            unreviewed.push(format!("{}: {count}", path.display()));
        }
    }
    assert!(unreviewed.is_empty(), "use topic/availability.rs, or give a reason in REVIEWED: {unreviewed:#?}");
}

#[test]
fn discarded_error_is_detected() {
    for code in [
        "partitions.filter(|it| it.log().is_ok())",
        "let Ok(log) = partition.log() else { continue };",
        "topics\n    .get(queue.name())\n    .ok()?",
        "for topic in self.topics.all() {}",
    ] {
        assert_eq!(count_discarded_errors(code), 1, "{code}");
    }
    assert_eq!(count_discarded_errors("let log = topics.partition(name)?.log()?;"), 0);
}
