//! Thalweg's assignors, compared with Kafka's. Skips if Kafka is not installed; see `tests/kafka/README.md`.

#![cfg(unix)] // shell scripts start Kafka

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use thalweg::{
    CooperativeStickyAssignor, MemberSubscription, PartitionAssignor, RangeAssignor, RoundRobinAssignor,
    StickyAssignor, TopicPartition,
};

use crate::random::Random;

/// The exit code of the scripts if Kafka or Java is missing.
const SKIPPED: i32 = 77;

/// Members join and leave at random. With the sticky assignors, all members subscribe to the same topics, because
/// otherwise Kafka's result is only one of several equally balanced ones.
#[test]
fn assignors_produce_same_assignments_as_kafkas_on_random_groups() {
    let mut random = Random(1);
    let (mut inputs, mut assignments) = (String::new(), Vec::new());
    let assignors: [&dyn PartitionAssignor; 4] =
        [&RangeAssignor, &RoundRobinAssignor, &StickyAssignor, &CooperativeStickyAssignor];
    for assignor in assignors.into_iter().cycle().take(2000) {
        let is_sticky = assignor.name().contains("sticky");
        let counts: BTreeMap<Arc<str>, i32> =
            (0..=random.below(4)).map(|topic| (format!("t{topic}").into(), random.below(9) as i32 + 1)).collect();
        let mut members: Vec<MemberSubscription> = Vec::new();
        for generation in 0..5 {
            members.retain(|_| 0 < random.below(4));
            // Kafka iterates over members in hash map order, which for these ids is alphabetical.
            for id in ('a'..='j').map(String::from) {
                if random.below(4) == 0 && members.iter().all(|member| member.member_id != id) {
                    let topics: Vec<_> = counts.keys().filter(|_| is_sticky || 0 < random.below(3)).cloned().collect();
                    members.push(MemberSubscription::new(id, topics));
                }
            }
            if members.is_empty() {
                continue; // Kafka never assigns an empty group
            }
            let assigned = assignor.assign(&counts, &members);
            inputs += &encode_input(assignor, &counts, &members);
            assignments.push(encode_assignment(&members, &assigned));
            for (member, partitions) in members.iter_mut().zip(assigned) {
                member.generation = Some(generation);
                member.user_data = assignor.user_data(&partitions, Some(generation));
                member.owned_partitions = partitions;
            }
        }
    }
    let Some(kafka_output) = run_kafka_assignors(&inputs) else { return };
    assert_eq!(kafka_output.lines().count(), assignments.len());
    for ((encode_input, kafka_output), ours) in inputs.lines().zip(kafka_output.lines()).zip(assignments) {
        assert_eq!(ours, kafka_output, "{encode_input}");
    }
}

/// Returns the output of `Assignors.java`, or prints a notice and returns `None` if Kafka is missing.
fn run_kafka_assignors(inputs: &str) -> Option<String> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kafka");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, inputs).unwrap();
    let mut command = Command::new("bash");
    command.arg(folder.join("run.sh")).arg(folder.join("Assignors.java")).stdin(file.reopen().unwrap());
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.code() == Some(SKIPPED) {
        println!("skipped: {}", errors.trim());
        return None;
    }
    assert!(output.status.success(), "{errors}");
    Some(String::from_utf8(output.stdout).unwrap())
}

fn encode_input(
    assignor: &dyn PartitionAssignor,
    counts: &BTreeMap<Arc<str>, i32>,
    members: &[MemberSubscription],
) -> String {
    let counts = words(counts.iter().map(|(topic, count)| format!("{topic}:{count}")));
    let members = members.iter().map(|member| {
        let user_data = member.user_data.iter().flatten().map(|byte| format!("{byte:02x}"));
        let (topics, owned) = (words(&member.topics), words(&member.owned_partitions));
        let generation = member.generation.unwrap_or(-1);
        format!("|{};{topics};{owned};{generation};{}", member.member_id, user_data.collect::<String>())
    });
    format!("{}|{counts}{}\n", assignor.name(), members.collect::<String>())
}

fn encode_assignment(members: &[MemberSubscription], assigned: &[Vec<TopicPartition>]) -> String {
    let members = members.iter().zip(assigned);
    let mut members: Vec<_> = members.map(|(member, owned)| format!("{}={}", member.member_id, words(owned))).collect();
    members.sort_unstable();
    members.join("|")
}

fn words(words: impl IntoIterator<Item: Display>) -> String {
    words.into_iter().map(|word| word.to_string()).collect::<Vec<_>>().join(" ")
}
