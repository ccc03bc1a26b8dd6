//! Negative controls: faults that the checker must detect.

use crate::checker::{RecordId, Reported, SentRecord, check, check_callbacks};

/// Returns a correct history in which two threads each send six records to two partitions.
fn correct_history() -> (Vec<SentRecord>, Vec<Vec<RecordId>>) {
    let (mut sent, mut logs) = (Vec::new(), vec![Vec::new(), Vec::new()]);
    for number in 0..3 {
        for (thread, partition) in [(0, 0), (1, 1), (1, 0), (0, 1)] {
            let mark = RecordId { thread, partition, number };
            let log = &mut logs[partition as usize];
            sent.push(SentRecord { id: mark, reported: Reported::At(log.len() as i64) });
            log.push(mark);
        }
    }
    (sent, logs)
}

/// Applies `change` to the correct history, and returns the checker's error.
fn error_after(change: impl FnOnce(&mut Vec<SentRecord>, &mut Vec<Vec<RecordId>>)) -> String {
    let (mut sent, mut logs) = correct_history();
    change(&mut sent, &mut logs);
    check(&sent, &logs, false).unwrap_err()
}

#[test]
fn order_checker_accepts_correct_send_history() {
    let (sent, logs) = correct_history();
    check(&sent, &logs, false).unwrap();
}

#[test]
fn order_checker_detects_reordered_records_even_without_acknowledgements() {
    let swapped = error_after(|_, logs| logs[0].swap(0, 2));
    assert!(swapped.contains("comes after"), "{swapped}");
    let swapped = error_after(|sent, logs| {
        sent.iter_mut().for_each(|sent| sent.reported = Reported::NoOffset);
        logs[0].swap(2, 4);
    });
    assert!(swapped.contains("comes after"), "{swapped}");
    let swapped = error_after(|_, logs| logs[0].swap(0, 1)); // records of different threads
    assert!(swapped.contains("was acknowledged at"), "{swapped}");
}

#[test]
fn order_checker_detects_lost_records() {
    for index in [1, 5] {
        let lost = error_after(|_, logs| _ = logs[1].remove(index));
        assert!(lost.contains("was acknowledged at"), "{lost}");
    }
}

#[test]
fn order_checker_allows_lost_log_tail_but_not_gaps() {
    let (sent, mut logs) = correct_history();
    logs[1].truncate(4);
    check(&sent, &logs, true).unwrap();
    logs[1].remove(2);
    let gap = check(&sent, &logs, true).unwrap_err();
    assert!(gap.contains("was acknowledged at"), "{gap}");
}

#[test]
fn order_checker_detects_duplicate_record() {
    for reported in [None, Some(Reported::NoOffset), Some(Reported::Ambiguous)] {
        let twice = error_after(|sent, logs| {
            if let Some(reported) = reported {
                sent.iter_mut().for_each(|sent| sent.reported = reported.clone());
            }
            let last = logs[1][5];
            logs[1].push(last);
        });
        assert!(twice.contains("is stored twice"), "{twice}");
    }
}

#[test]
fn order_checker_detects_records_that_should_not_be_in_log() {
    let failed = error_after(|sent, _| sent[3].reported = Reported::Absent("no".to_owned()));
    assert!(failed.contains("and failed: no"), "{failed}");
    let foreign = error_after(|_, logs| logs[0].push(RecordId { thread: 7, partition: 0, number: 0 }));
    assert!(foreign.contains("was never sent"), "{foreign}");
    let astray = error_after(|_, logs| logs[0].push(RecordId { thread: 7, partition: 1, number: 0 }));
    assert!(astray.contains("is in partition 0"), "{astray}");
}

#[test]
fn order_checker_detects_wrong_callback_sequences() {
    let calls: Vec<_> = correct_history().1.concat();
    check_callbacks(&calls, calls.len()).unwrap();
    let mut swapped = calls.clone();
    swapped.swap(0, 2);
    check_callbacks(&swapped, calls.len()).unwrap_err();
    check_callbacks(&calls[..5], calls.len()).unwrap_err();
    let twice = [&calls[..], &calls[11..]].concat();
    check_callbacks(&twice, twice.len()).unwrap_err();
}
