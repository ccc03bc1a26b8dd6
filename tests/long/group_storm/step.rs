//! What can happen to groups.

use thalweg::simulation::Survival;

use crate::model::{GROUPS, TOPICS};
use crate::random::Random;
use crate::world::MEMBERS;

/// Numbers that mean a step, each as likely as the others.
const NUMBERS: usize = 110;

/// What can happen. The first number is that of a consumer or a topic; nothing happens if it is not there.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// A new consumer, if there is none in this place.
    Join(usize, Sort),
    Poll(usize),
    Commit(usize),
    CommitAsync(usize),
    /// Commits half of a position.
    CommitBack(usize),
    /// Seeks to half of a position.
    SeekBack(usize),
    Pause(usize),
    Resume(usize),
    /// Subscribes to the first topic (0), the second (1), both (2), or all that match (3).
    Subscribe(usize, usize),
    /// Leaves the group, and has all partitions of such topics by its own choice from then on.
    Assign(usize, usize),
    Unsubscribe(usize),
    StopHeartbeats(usize),
    Close(usize),
    Drop(usize),
    /// Closes and leaves the group in any case.
    Leave(usize),
    /// Closes and stays in the group.
    Abandon(usize),
    Send(usize, usize),
    AddPartition(usize),
    CreateTopic(usize),
    DeleteTopic(usize),
    Pass(u32),
    Flush,
    /// Committed offsets go that were not used for [`RETENTION`](crate::model::RETENTION).
    Expire,
    /// The disk fails after so many operations: once, or with `true` from then on. Until the next end of the process.
    Break(usize, bool),
    /// The disk is full.
    Fill,
    MakeRoom,
    End(End),
    /// The process ends while a consumer polls or commits: when that first writes, or with `true` syncs.
    EndWithin(usize, Call, bool, End),
    /// Everybody polls until all is in order.
    Settle,
    /// Wrong on purpose: a commit that nobody is told of.
    CommitUntold(usize),
    /// Wrong on purpose: a seek that nobody is told of.
    SeekUntold(usize),
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// In order.
    Close,
    Kill,
    /// With the machine. What survives of what was not synced, and a seed for that.
    CutPower(Survival, u64),
}

impl End {
    fn sudden(random: &mut Random) -> Self {
        let cut = End::CutPower(random.pick(Survival::ALL), random.next());
        random.pick(&[End::Kill, cut])
    }
}

/// What a consumer does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Call {
    Poll,
    Commit,
}

/// Which sort of consumer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sort {
    pub(crate) group: usize,
    /// One of those that get on with the rest of the group.
    pub(crate) strategy: usize,
    pub(crate) is_automatic: bool,
    /// Gets two records at a time.
    pub(crate) is_slow: bool,
    pub(crate) instance: Option<usize>,
    /// As in [`Step::Subscribe`].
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
    /// `left_out` has a bit for each of the numbers that mean something: storms differ in what is rare.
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
