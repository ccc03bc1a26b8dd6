//! The steps of a storm, and their random generation.

use thalweg::simulation::Survival;

use crate::model::{GROUPS, TOPICS};
use crate::random::Random;
use crate::world::MEMBERS;

/// The number of equally likely values from which a step is drawn.
const NUMBERS: usize = 110;

/// One step of a storm. The first number is a consumer slot or a topic index. The step does nothing if that consumer or
/// topic does not exist.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// Creates a consumer if the slot is empty.
    Join(usize, Sort),
    Poll(usize),
    Commit(usize),
    CommitAsync(usize),
    /// Commits half of the consumer's position in one partition.
    CommitBack(usize),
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
    Abandon(usize),
    Send(usize, usize),
    AddPartition(usize),
    CreateTopic(usize),
    DeleteTopic(usize),
    Pass(u32),
    Flush,
    /// Expires the committed offsets that have been unused for [`RETENTION`](crate::model::RETENTION).
    Expire,
    /// Makes the disk fail after this many operations: once, or with `true` until the next restart.
    Break(usize, bool),
    /// Fills the disk.
    Fill,
    MakeRoom,
    End(End),
    /// Restarts the process during a consumer's poll or commit: at its first write, or with `true` at its first sync.
    EndWithin(usize, Call, bool, End),
    /// Polls all consumers until the groups have converged.
    Settle,
    /// Negative control: a commit that bypasses the model.
    CommitUntold(usize),
    /// Negative control: a seek that bypasses the model.
    SeekUntold(usize),
}

/// How the process stops before a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// A clean shutdown.
    Close,
    Kill,
    /// A power loss, with the rule for which unsynced data survives, and a seed for it.
    CutPower(Survival, u64),
}

impl End {
    fn sudden(random: &mut Random) -> Self {
        let cut = End::CutPower(random.pick(Survival::ALL), random.next());
        random.pick(&[End::Kill, cut])
    }
}

/// The consumer call during which the process stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Call {
    Poll,
    Commit,
}

/// The configuration of a consumer in the storm.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sort {
    pub(crate) group: usize,
    /// Selects one of the assignment strategies that are compatible with the rest of the group.
    pub(crate) strategy: usize,
    pub(crate) is_automatic: bool,
    /// Whether a poll returns at most two records.
    pub(crate) is_slow: bool,
    pub(crate) instance: Option<usize>,
    /// The topic selector, as in [`Step::Subscribe`].
    pub(crate) topics: usize,
}

impl Sort {
    fn any(random: &mut Random) -> Self {
        Sort {
            group: random.below(GROUPS.len()),
            strategy: random.below(3),
            is_automatic: random.pick(&[true, false]),
            is_slow: random.pick(&[true, false]),
            instance: random.pick(&[None, None, Some(0), Some(1)]),
            topics: random.below(4),
        }
    }
}

impl Step {
    /// Draws a random step. Each set bit of `disabled_steps` disables one of the values, so that storms differ in which
    /// steps are rare.
    pub(crate) fn any(random: &mut Random, left_out: u128) -> Self {
        let (member, topic) = (random.below(MEMBERS), random.below(TOPICS.len()));
        let mut number = random.below(NUMBERS);
        while left_out >> number & 1 == 1 {
            number = (number + 1) % NUMBERS;
        }
        match number {
            0..14 => Step::Join(member, Sort::any(random)),
            14..46 => Step::Poll(member),
            46..50 => Step::Commit(member),
            50..54 => Step::CommitAsync(member),
            54 => Step::CommitBack(member),
            55..57 => Step::SeekBack(member),
            57 => Step::Pause(member),
            58 => Step::Resume(member),
            59 => Step::Subscribe(member, random.below(4)),
            60 => Step::Unsubscribe(member),
            61..64 => Step::StopHeartbeats(member),
            64 => Step::Close(member),
            65 => Step::Drop(member),
            66 => Step::Leave(member),
            67..71 => Step::Abandon(member),
            71..78 => Step::Send(topic, random.below(6)),
            78..80 => Step::AddPartition(topic),
            80..84 => Step::CreateTopic(topic),
            84..86 => Step::DeleteTopic(topic),
            86..94 => Step::Pass(random.pick(&[1, 4, 8, 11, 31])),
            94..96 => Step::Flush,
            96 => Step::End(End::sudden(random)),
            97 => Step::End(End::Close),
            98..101 => Step::Assign(member, random.below(4)),
            101..104 => Step::Expire,
            104 => Step::Break(random.below(8), random.pick(&[true, false])),
            105 => Step::Fill,
            106 => Step::MakeRoom,
            107 => {
                let call = random.pick(&[Call::Poll, Call::Commit]);
                Step::EndWithin(member, call, random.pick(&[true, false]), End::sudden(random))
            }
            _ => Step::Settle,
        }
    }
}
