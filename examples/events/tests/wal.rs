//! Kills the database around its checkpoints.

#[path = "child.rs"]
mod child;

use child::{directory_of_child, numbers_after, run_and_kill};

#[test]
#[expect(clippy::disallowed_methods, reason = "the child process deletes by the system clock")]
fn every_committed_change_is_applied_once_despite_kills() {
    if let Some(directory) = directory_of_child() {
        return super::run(&directory, u32::MAX).unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let mut committed = 0;
    for run in 1..=12 {
        let (started, mut commits) = (std::time::Instant::now(), 0);
        let lines = run_and_kill(directory.path(), |line| {
            commits += usize::from(line.starts_with("committed"));
            // One run lasts until the background has deleted released records.
            run <= commits && (run != 6 || 1500 < started.elapsed().as_millis())
        });
        let recovered = &numbers_after("recovered", &lines)[0];
        assert!(committed <= recovered[0], "{committed} changes were committed: {recovered:?}");
        assert_eq!(recovered[1], (0..recovered[0]).map(|offset| offset % 7).sum::<i64>());
        committed = numbers_after("committed", &lines).concat().pop().unwrap();
    }
}
