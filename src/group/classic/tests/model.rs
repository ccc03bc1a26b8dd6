//! A model checker that explores all interleavings for a few members, and checks safety and convergence.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use super::client::Kind::{self, Announced, Plain, Static};
use super::world::{Action, Sabotage, World};

/// The environment variable that sets how many states to explore for configurations that are too large to search fully.
const WORLDS: &str = "THALWEG_GROUP_WORLDS";

/// The explored state graph. States are identified by their fingerprints.
#[derive(Default)]
struct Map {
    /// For each state: the state it was first reached from, the action, and whether that action's log append failed.
    origins: HashMap<u64, (u64, Action, bool)>,
    /// The successor of each unconverged state if the clients in the bit set make progress and the others do nothing.
    ways: BTreeMap<(u8, u64), u64>,
}

/// Explores the states reachable from a new group, breadth first, until there are more than `limit`. Checks the
/// invariants at each step, and that from each state the group converges without further faults, for every subset of
/// live clients. Returns the number of states.
fn explore(kinds: &[Kind], reopens: usize, limit: usize, sabotage: Option<Sabotage>) -> Result<usize, String> {
    let (first, mut map) = (World::new(kinds, reopens, sabotage), Map::default());
    let start = first.fingerprint();
    map.origins.insert(start, (start, Action::Pass, false));
    let mut next = VecDeque::from([(start, first)]);
    while let Some((from, world)) = next.pop_front().filter(|_| map.origins.len() <= limit) {
        let unsettled = (0..1 << kinds.len()).filter(|live| !world.is_settled(*live));
        let sensible: Vec<_> = unsettled.map(|live| (live, world.sensible(live))).collect();
        for action in world.actions() {
            for is_failing in [false, true] {
                let mut after = world.clone();
                let has_recorded = after.step(action, is_failing);
                let has_recorded = has_recorded.map_err(|wrong| map.story(from, &format!("{action:?}: {wrong}")))?;
                let to = after.fingerprint();
                if !is_failing {
                    let live = sensible.iter().filter(|(_, sensible)| *sensible == action).map(|(live, _)| *live);
                    map.ways.extend(live.map(|live| ((live, from), to)));
                }
                map.origins.entry(to).or_insert_with(|| {
                    next.push_back((to, after));
                    (from, action, is_failing)
                });
                if !has_recorded {
                    break;
                }
            }
        }
    }
    match map.circle() {
        Some((live, place)) => {
            Err(map.story(place, &format!("the group never converges with the live clients {live:b}")))
        }
        None => Ok(map.origins.len()),
    }
}

impl Map {
    /// Returns a state on a cycle of unconverged states, with its set of live clients, if there is one.
    fn circle(&self) -> Option<(u8, u64)> {
        let mut settling = HashSet::new();
        for start in self.ways.keys() {
            let (mut place, mut way) = (*start, HashSet::new());
            while let Some(to) = self.ways.get(&place).filter(|_| !settling.contains(&place)) {
                if !way.insert(place) {
                    return Some(place);
                }
                place.1 = *to;
            }
            settling.extend(way);
        }
        None
    }

    /// Formats the actions that lead to the state `world`, followed by `violation`.
    fn story(&self, mut world: u64, wrong: &str) -> String {
        let mut steps = Vec::new();
        while let Some((from, action, is_failing)) = self.origins.get(&world).filter(|(from, ..)| *from != world) {
            steps.push(format!("{action:?}{}", if *is_failing { " (not recorded)" } else { "" }));
            world = *from;
        }
        steps.reverse();
        format!("after {}, {wrong}", steps.join(", "))
    }
}

#[track_caller]
fn all_is_well(kinds: &[Kind], reopens: usize, limit: usize) {
    match explore(kinds, reopens, limit, None) {
        Ok(worlds) => println!("explored {worlds} states with {kinds:?} and {reopens} restarts"),
        Err(wrong) => panic!("{wrong}"),
    }
}

#[test]
fn three_members_keep_invariants_and_converge_in_all_interleavings() {
    all_is_well(&[Plain; 3], 0, usize::MAX);
}

#[test]
fn members_converge_after_a_restart_at_any_point() {
    all_is_well(&[Plain; 2], 1, usize::MAX);
}

#[test]
fn two_clients_with_one_instance_id_converge_on_the_later_one() {
    all_is_well(&[Static; 2], 1, usize::MAX);
}

#[test]
fn pending_members_do_not_prevent_convergence() {
    all_is_well(&[Plain, Announced], 0, usize::MAX);
}

#[test]
fn larger_groups_converge_within_the_search_limit() {
    let limit = std::env::var(WORLDS).map_or(300, |worlds| worlds.parse().unwrap());
    all_is_well(&[Plain, Static, Static], 0, limit);
    all_is_well(&[Plain, Announced], 1, limit);
    all_is_well(&[Plain, Announced, Static], 1, limit);
    all_is_well(&[Plain; 4], 0, limit);
}

/// Negative control: the model checker must detect each injected bug.
#[test]
fn model_checker_detects_injected_bugs() {
    for (sabotage, kinds, expected) in [
        (Sabotage::OldGenerationsPass, [Static, Plain], "a commit of"),
        (Sabotage::GenerationStays, [Static, Plain], "have the same partition"),
        (Sabotage::LeaversAreNotMissed, [Plain, Plain], "is recorded"),
        (Sabotage::TimersStandStill, [Plain, Plain], "never converges"),
    ] {
        let wrong = explore(&kinds, 0, usize::MAX, Some(sabotage)).expect_err("the injected bug was not detected");
        println!("{sabotage:?}: {wrong}");
        assert!(wrong.contains(expected), "{sabotage:?} was detected by a different check than expected: {wrong}");
    }
}
