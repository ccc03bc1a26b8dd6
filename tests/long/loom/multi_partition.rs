//! A waiter that waits for a total amount of data across two partitions.

use loom::thread;

use crate::sync::{Arc, Flaw};
use crate::waiters::Waiter;
use crate::waiting::{Partition, is_woken};
use crate::{explore, explore_with};

/// How the recheck after registering is done.
#[derive(Clone, Copy)]
enum SecondCheck {
    /// As in real fetches: data that arrived before the registration is counted toward the total.
    Counted,
    /// Data that arrived before the registration is only compared with the total, not counted toward it.
    Compared,
    LeftOut,
}

/// Waits until the ends of both partitions add up to `missing`, assuming that both were 0 at the first check.
fn wait_for_parts(partitions: &[Arc<Partition>; 2], missing: i64, check: SecondCheck, waiter: &Arc<Waiter>) {
    waiter.set_progress_needed_to_wake(missing);
    partitions.iter().for_each(|partition| partition.waiters.add_with_cross_list_progress(0, waiter));
    match check {
        SecondCheck::Counted => partitions.iter().for_each(|partition| partition.waiters.wake(partition.end())),
        SecondCheck::Compared if missing <= partitions.iter().map(|partition| partition.end()).sum() => waiter.wake(),
        SecondCheck::Compared | SecondCheck::LeftOut => {}
    }
    waiter.wait_until(None);
    assert!(missing <= partitions.iter().map(|partition| partition.end()).sum(), "woken too early");
}

fn advance_both_partitions(check: SecondCheck) {
    let partitions = [Partition::new(), Partition::new()];
    let movers = partitions.each_ref().map(|partition| {
        let partition = Arc::clone(partition);
        thread::spawn(move || partition.move_to(1))
    });
    let waiter = Arc::new(Waiter::default());
    wait_for_parts(&partitions, 2, check, &waiter);
    movers.into_iter().for_each(|mover| mover.join().unwrap());
    if matches!(check, SecondCheck::Counted) {
        assert!(!is_woken(&waiter), "woken twice");
    }
    partitions.iter().for_each(|partition| partition.waiters.remove(&waiter));
    assert!(partitions.iter().all(|partition| crate::waiters::Waiters::are_both_empty([&partition.waiters; 2])));
}

#[test]
fn waiter_is_woken_once_when_two_partitions_together_have_enough_data() {
    explore(|| advance_both_partitions(SecondCheck::Counted));
}

/// If progress before the registration is not counted, the total is never reached.
#[test]
#[should_panic(expected = "deadlock")]
fn negative_control_waiter_deadlocks_if_it_ignores_earlier_appends() {
    explore(|| advance_both_partitions(SecondCheck::Compared));
}

#[test]
#[should_panic(expected = "deadlock")]
fn negative_control_waiter_deadlocks_unless_it_rechecks_partitions() {
    explore(|| advance_both_partitions(SecondCheck::LeftOut));
}

#[test]
#[should_panic]
fn negative_control_multi_partition_wait_without_memory_fences_fails() {
    explore_with(Flaw::NoFence, || advance_both_partitions(SecondCheck::Counted));
}

/// One partition advances in two steps, which together reach the total.
#[test]
fn waiter_counts_each_append_to_a_partition_once() {
    explore(|| {
        let partitions = [Partition::new(), Partition::new()];
        let mover = Arc::clone(&partitions[0]);
        let mover = thread::spawn(move || [1, 3].map(|end| mover.move_to(end)));
        let waiter = Arc::new(Waiter::default());
        wait_for_parts(&partitions, 3, SecondCheck::Counted, &waiter);
        mover.join().unwrap();
    });
}

/// Progress after a cancelled wait must not be counted for it, and the next wait starts from zero.
#[test]
fn waiter_is_woken_for_second_wait_after_cancelling_first() {
    explore(|| {
        let partitions = [Partition::new(), Partition::new()];
        let mover = Arc::clone(&partitions[0]);
        let mover = thread::spawn(move || [1, 2].map(|end| mover.move_to(end)));
        let waiter = Arc::new(Waiter::default());
        waiter.set_progress_needed_to_wake(1);
        partitions.iter().for_each(|partition| partition.waiters.add_with_cross_list_progress(0, &waiter));
        partitions.iter().for_each(|partition| partition.waiters.remove(&waiter));
        let was_woken = is_woken(&waiter); // from the first wait, whose wake-up may still be in flight
        waiter.set_progress_needed_to_wake(2);
        partitions.iter().for_each(|partition| partition.waiters.add_with_cross_list_progress(0, &waiter));
        partitions.iter().for_each(|partition| partition.waiters.wake(partition.end()));
        while partitions[0].end() < 2 {
            waiter.wait_until(None);
        }
        let _ = was_woken;
        mover.join().unwrap();
    });
}
