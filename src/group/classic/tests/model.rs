//! A model checker that explores all interleavings for a few members, and checks safety and convergence.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use super::client::ClientKind::{self, Dynamic, Static, TwoStepJoin};
use super::world::{GroupModel, InjectedBug, ModelAction};
use crate::search_size::search_size;

/// How many states to explore for configurations that are too large to search fully.
const STATES_MAX: usize = 300;

/// The explored state graph. States are identified by their fingerprints.
#[derive(Default)]
struct StateGraph {
    /// For each state: the state it was first reached from, the action, and whether that action's log append failed.
    origins: HashMap<u64, (u64, ModelAction, bool)>,
    /// The successor of each unconverged state if the clients in the bit set make progress and the others do nothing.
    progress_edges: BTreeMap<(u8, u64), u64>,
}

/// Explores the states reachable from a new group, breadth first, until there are more than `limit`. Checks the
/// invariants at each step, and that from each state the group converges without further faults, for every subset of
/// live clients. Returns the number of states.
fn explore(kinds: &[ClientKind], reopens: usize, limit: usize, sabotage: Option<InjectedBug>) -> Result<usize, String> {
    let (first, mut graph) = (GroupModel::new(kinds, reopens, sabotage), StateGraph::default());
    let start = first.fingerprint();
    graph.origins.insert(start, (start, ModelAction::Tick, false));
    let mut next = VecDeque::from([(start, first)]);
    while let Some((from, world)) = next.pop_front().filter(|_| graph.origins.len() <= limit) {
        let unsettled = (0..1 << kinds.len()).filter(|live| !world.has_converged(*live));
        let sensible: Vec<_> = unsettled.map(|live| (live, world.progress_action(live))).collect();
        for action in world.actions() {
            for is_failing in [false, true] {
                let mut after = world.clone();
                let has_recorded = after.step(action, is_failing);
                let has_recorded =
                    has_recorded.map_err(|violation| graph.trace(from, &format!("{action:?}: {violation}")))?;
                let to = after.fingerprint();
                if !is_failing {
                    let live = sensible.iter().filter(|(_, sensible)| *sensible == action).map(|(live, _)| *live);
                    graph.progress_edges.extend(live.map(|live| ((live, from), to)));
                }
                graph.origins.entry(to).or_insert_with(|| {
                    next.push_back((to, after));
                    (from, action, is_failing)
                });
                if !has_recorded {
                    break;
                }
            }
        }
    }
    match graph.find_cycle() {
        Some((live, node)) => {
            Err(graph.trace(node, &format!("the group never converges with the live clients {live:b}")))
        }
        None => Ok(graph.origins.len()),
    }
}

impl StateGraph {
    /// Returns a state on a cycle of unconverged states, with its set of live clients, if there is one.
    fn find_cycle(&self) -> Option<(u8, u64)> {
        let mut converging = HashSet::new();
        for start in self.progress_edges.keys() {
            let (mut node, mut path) = (*start, HashSet::new());
            while let Some(to) = self.progress_edges.get(&node).filter(|_| !converging.contains(&node)) {
                if !path.insert(node) {
                    return Some(node);
                }
                node.1 = *to;
            }
            converging.extend(path);
        }
        None
    }

    /// Formats the actions that lead to the state `world`, followed by `violation`.
    fn trace(&self, mut world: u64, violation: &str) -> String {
        let mut steps = Vec::new();
        while let Some((from, action, is_failing)) = self.origins.get(&world).filter(|(from, ..)| *from != world) {
            steps.push(format!("{action:?}{}", if *is_failing { " (not recorded)" } else { "" }));
            world = *from;
        }
        steps.reverse();
        format!("after {}, {violation}", steps.join(", "))
    }
}

#[track_caller]
fn assert_model_holds(kinds: &[ClientKind], reopens: usize, limit: usize) {
    match explore(kinds, reopens, limit, None) {
        Ok(worlds) => println!("explored {worlds} states with {kinds:?} and {reopens} restarts"),
        Err(violation) => panic!("{violation}"),
    }
}

#[test]
fn three_members_reach_a_stable_group_in_every_interleaving() {
    assert_model_holds(&[Dynamic; 3], 0, search_size(1500, usize::MAX));
}

#[test]
fn group_becomes_stable_after_a_restart_at_any_point() {
    assert_model_holds(&[Dynamic; 2], 1, search_size(1500, usize::MAX));
}

#[test]
fn newer_client_wins_when_two_share_an_instance_id() {
    assert_model_holds(&[Static; 2], 1, search_size(1500, usize::MAX));
}

#[test]
fn group_becomes_stable_when_joins_require_a_member_id() {
    assert_model_holds(&[Dynamic, TwoStepJoin], 0, usize::MAX);
}

#[test]
fn groups_of_up_to_four_members_become_stable() {
    assert_model_holds(&[Dynamic, Static, Static], 0, STATES_MAX);
    assert_model_holds(&[Dynamic, TwoStepJoin], 1, STATES_MAX);
    assert_model_holds(&[Dynamic, TwoStepJoin, Static], 1, STATES_MAX);
    assert_model_holds(&[Dynamic; 4], 0, STATES_MAX);
}

/// Negative control: the model checker must detect each injected bug.
#[test]
fn model_checker_detects_injected_bugs() {
    for (sabotage, kinds, expected) in [
        (InjectedBug::AcceptOldGenerations, [Static, Dynamic], "a commit of"),
        (InjectedBug::KeepGeneration, [Static, Dynamic], "have the same partition"),
        (InjectedBug::NoRebalanceOnLeave, [Dynamic, Dynamic], "is recorded"),
        (InjectedBug::NoTimers, [Dynamic, Dynamic], "never converges"),
    ] {
        let violation = explore(&kinds, 0, usize::MAX, Some(sabotage)).expect_err("the injected bug was not detected");
        println!("{sabotage:?}: {violation}");
        assert!(
            violation.contains(expected),
            "{sabotage:?} was detected by a different check than expected: {violation}"
        );
    }
}
