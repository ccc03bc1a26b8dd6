//! The steps of a storm, and their random generation.

use thalweg::simulation::Survival;

use super::model::{GROUPS, TOPICS};
use super::world::MEMBERS;
use crate::random::Random;

/// The number of equally likely values from which a step is drawn.
const STEP_WEIGHT_TOTAL: usize = 110;

/// One step of a storm. The first number is a consumer slot or a topic index. The step does nothing if that consumer or
/// topic does not exist.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StormStep {
    /// Creates a consumer if the slot is empty.
    Join(usize, ConsumerSpec),
    Poll(usize),
    Commit(usize),
    CommitAsync(usize),
    /// Commits half of the consumer's position in one partition.
    CommitEarlierOffset(usize),
    /// Seeks to half of the consumer's position in one partition.
    SeekBack(usize),
    Pause(usize),
    Resume(usize),
    /// Subscribes to the first topic (0), the second (1), both (2), or a pattern that matches both (3).
    Subscribe(usize, usize),
    /// Leaves the group, and manually assigns all partitions of the topics selected as in `Subscribe`.
    Assign(usize, usize),
    Unsubscribe(usize),
    StopHeartbeats(usize),
    Close(usize),
    Drop(usize),
    /// Closes the consumer and leaves the group, even as a static member.
    Leave(usize),
    /// Closes the consumer without leaving the group.
    CloseWithoutLeaving(usize),
    Send(usize, usize),
    AddPartition(usize),
    CreateTopic(usize),
    DeleteTopic(usize),
    AdvanceTime(u32),
    Flush,
    /// Expires the committed offsets that have been unused for [`RETENTION`](super::model::RETENTION).
    Expire,
    /// Makes the disk fail after this many operations: once, or with `true` until the next restart.
    BreakDisk(usize, bool),
    /// Fills the disk.
    FillDisk,
    FreeDiskSpace,
    Restart(StopKind),
    /// Restarts the process during a consumer's poll or commit: at its first write, or with `true` at its first sync.
    RestartDuring(usize, ConsumerCall, bool, StopKind),
    /// Polls all consumers until the groups have converged.
    Converge,
    /// Negative control: a commit that bypasses the model.
    UnmodelledCommit(usize),
    /// Negative control: a seek that bypasses the model.
    UnmodelledSeek(usize),
}

/// How the process stops before a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopKind {
    /// A clean shutdown.
    Close,
    Kill,
    /// A power loss, with the rule for which unsynced data survives, and a seed for it.
    CutPower(Survival, u64),
}

impl StopKind {
    fn random_crash(random: &mut Random) -> Self {
        let cut = StopKind::CutPower(random.pick(Survival::ALL), random.next());
        random.pick(&[StopKind::Kill, cut])
    }
}

/// The consumer call during which the process stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConsumerCall {
    Poll,
    Commit,
}

/// The configuration of a consumer in the storm.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConsumerSpec {
    pub(crate) group: usize,
    /// Selects one of the assignment strategies that are compatible with the rest of the group.
    pub(crate) strategy: usize,
    pub(crate) auto_commits: bool,
    /// Whether a poll returns at most two records.
    pub(crate) is_slow: bool,
    pub(crate) instance: Option<usize>,
    /// The topic selector, as in [`StormStep::Subscribe`].
    pub(crate) topics: usize,
}

impl ConsumerSpec {
    fn any(random: &mut Random) -> Self {
        ConsumerSpec {
            group: random.below(GROUPS.len()),
            strategy: random.below(3),
            auto_commits: random.pick(&[true, false]),
            is_slow: random.pick(&[true, false]),
            instance: random.pick(&[None, None, Some(0), Some(1)]),
            topics: random.below(4),
        }
    }
}

impl StormStep {
    /// Draws a random step. Each set bit of `disabled_steps` disables one of the values, so that storms differ in which
    /// steps are rare.
    pub(crate) fn any(random: &mut Random, disabled_steps: u128) -> Self {
        let (member, topic) = (random.below(MEMBERS), random.below(TOPICS.len()));
        let mut number = random.below(STEP_WEIGHT_TOTAL);
        while disabled_steps >> number & 1 == 1 {
            number = (number + 1) % STEP_WEIGHT_TOTAL;
        }
        match number {
            0..14 => StormStep::Join(member, ConsumerSpec::any(random)),
            14..46 => StormStep::Poll(member),
            46..50 => StormStep::Commit(member),
            50..54 => StormStep::CommitAsync(member),
            54 => StormStep::CommitEarlierOffset(member),
            55..57 => StormStep::SeekBack(member),
            57 => StormStep::Pause(member),
            58 => StormStep::Resume(member),
            59 => StormStep::Subscribe(member, random.below(4)),
            60 => StormStep::Unsubscribe(member),
            61..64 => StormStep::StopHeartbeats(member),
            64 => StormStep::Close(member),
            65 => StormStep::Drop(member),
            66 => StormStep::Leave(member),
            67..71 => StormStep::CloseWithoutLeaving(member),
            71..78 => StormStep::Send(topic, random.below(6)),
            78..80 => StormStep::AddPartition(topic),
            80..84 => StormStep::CreateTopic(topic),
            84..86 => StormStep::DeleteTopic(topic),
            86..94 => StormStep::AdvanceTime(random.pick(&[1, 4, 8, 11, 31])),
            94..96 => StormStep::Flush,
            96 => StormStep::Restart(StopKind::random_crash(random)),
            97 => StormStep::Restart(StopKind::Close),
            98..101 => StormStep::Assign(member, random.below(4)),
            101..104 => StormStep::Expire,
            104 => StormStep::BreakDisk(random.below(8), random.pick(&[true, false])),
            105 => StormStep::FillDisk,
            106 => StormStep::FreeDiskSpace,
            107 => {
                let call = random.pick(&[ConsumerCall::Poll, ConsumerCall::Commit]);
                StormStep::RestartDuring(member, call, random.pick(&[true, false]), StopKind::random_crash(random))
            }
            _ => StormStep::Converge,
        }
    }
}
