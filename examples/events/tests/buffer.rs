//! Kills the buffer while it is full.

#[path = "child.rs"]
mod child;

use child::{directory_of_child, numbers_after, run_and_kill};

#[tokio::test]
async fn every_accepted_record_is_shipped_despite_kills() {
    if let Some(directory) = directory_of_child() {
        return super::run(&directory, 1_000_000).await.unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let (mut shipped_below, mut accepted) = (0, -1);
    for run in 1..=6 {
        // Each run first ships what the earlier ones have accepted, and then fills the buffer a few times.
        let mut later_batches = 0;
        let lines = run_and_kill(directory.path(), |line| {
            let shipped = numbers_after("shipped", &[line.to_owned()]).pop();
            later_batches += usize::from(shipped.is_some_and(|it| accepted + 100 * run < it[1] + it[0]));
            later_batches == 2
        });
        assert!(numbers_after("the backlog", &lines)[0][0] <= 5 << 18, "{lines:#?}");
        for batch in numbers_after("shipped", &lines) {
            assert!(batch[1] <= shipped_below, "offsets from {shipped_below} on were skipped: {lines:#?}");
            shipped_below = shipped_below.max(batch[1] + batch[0]);
        }
        assert!(accepted < shipped_below);
        let offsets = numbers_after("accepted", &lines).concat();
        assert!(offsets.iter().all(|offset| accepted < *offset), "an accepted record is lost: {lines:#?}");
        accepted = offsets.into_iter().fold(accepted, i64::max);
    }
    assert!(2 << 20 < shipped_below * 4000, "the buffer was never full");
}
