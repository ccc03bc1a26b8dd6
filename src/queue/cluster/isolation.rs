//! Which jobs may run together, and whether a crash would be attributed to them. The rules are in [`attempts`](crate::share::attempts).
//!
//! A crash ends the jobs of all queues, so this state belongs to the process. Nobody can ask it afterwards, so each claim stores what a
//! crash would mean. While a queue is *on record* as the only busy one, the jobs of other queues wait until it has retracted that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::share::attempts::{Blame, Caution, search_time};
use crate::sync::Arc;
use crate::wait::Waiter;

/// How long a request to start a job has an effect. It keeps queues that take turns from retracting for each job.
const REQUEST_LIFETIME: Duration = Duration::from_secs(1);

/// How long other queues wait for a retraction. The cluster may be unreachable.
const RETRACTION_TIME: Duration = Duration::from_secs(5);

/// The time without a suspect after which the next one starts a new search.
const SEARCH_GAP: Duration = Duration::from_secs(5);

static PROCESS: Mutex<Process> = Mutex::new(Process::new());

type MemberNumber = u64;

#[derive(Debug)]
struct Process {
    members: BTreeMap<MemberNumber, MemberJobs>,
    /// Until this time, the process counts as busy with several queues.
    shared_until: Option<Instant>,
    pause: Option<Pause>,
    search: Option<Search>,
}

#[derive(Debug, Default)]
struct MemberJobs {
    queue: Arc<str>,
    waiter: Arc<Waiter>,
    running: usize,
    /// The suspects that run apart, and those that run like other jobs because their search has ended.
    suspects: usize,
    unisolated: usize,
    /// Whether the cluster may have it on record that a crash is attributed to this member's jobs.
    is_on_record: bool,
    /// When another queue first waited for a retraction.
    contested_at: Option<Instant>,
}

/// A pause of all queues but one.
#[derive(Debug)]
struct Pause {
    queue: Arc<str>,
    since: Instant,
    until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Search {
    started_at: Instant,
    last_used: Instant,
}

/// How a job was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    As(Caution),
    Unisolated,
}

impl Process {
    const fn new() -> Self {
        Process { members: BTreeMap::new(), shared_until: None, pause: None, search: None }
    }

    fn has_other_busy_queue(&self, queue: &str) -> bool {
        self.members.values().any(|member| *member.queue != *queue && 0 < member.running)
    }

    fn admit(&mut self, number: MemberNumber, caution: Caution, exempt: i16, now: Instant) -> Option<Admission> {
        let queue = Arc::clone(&self.members.get(&number)?.queue);
        self.pause.take_if(|pause| pause.until <= now);
        if self.pause.as_ref().is_some_and(|pause| pause.queue != queue) {
            return None;
        }
        let admission = match caution {
            Caution::None => Admission::As(caution),
            _ => self.admit_suspect(&queue, caution, search_time(exempt), now)?,
        };
        let mut must_wait = false;
        for other in self.members.values_mut().filter(|other| other.queue != queue && other.is_on_record) {
            if other.contested_at.is_none() {
                other.waiter.wake();
            }
            must_wait |= now < *other.contested_at.get_or_insert(now) + RETRACTION_TIME;
        }
        if must_wait || self.has_other_busy_queue(&queue) {
            self.shared_until = Some(now + REQUEST_LIFETIME);
        }
        let member = self.members.get_mut(&number).filter(|_| !must_wait)?;
        member.running += 1;
        match admission {
            Admission::As(Caution::None) => {}
            Admission::Unisolated => member.unisolated += 1,
            Admission::As(_) => {
                member.suspects += 1;
                self.search.get_or_insert(Search { started_at: now, last_used: now });
            }
        }
        Some(admission)
    }

    fn admit_suspect(
        &mut self,
        queue: &Arc<str>,
        caution: Caution,
        limit: Duration,
        now: Instant,
    ) -> Option<Admission> {
        let is_in_use = self.members.values().any(|member| 0 < member.suspects + member.unisolated);
        self.search.take_if(|search| !is_in_use && search.last_used + SEARCH_GAP <= now);
        self.search.iter_mut().for_each(|search| search.last_used = now);
        let end = self.search.map_or(now, |search| search.started_at) + limit;
        if end <= now {
            return Some(Admission::Unisolated);
        }
        if self.members.values().any(|member| member.queue == *queue && 0 < member.suspects) {
            return None;
        }
        if caution == Caution::Isolated {
            let is_busy = self.has_other_busy_queue(queue);
            let pause = self.pause.get_or_insert_with(|| Pause { queue: Arc::clone(queue), since: now, until: now });
            let must_wait = is_busy && now < pause.since + limit;
            pause.until = if must_wait { now + REQUEST_LIFETIME } else { end };
            if must_wait {
                return None;
            }
        }
        Some(Admission::As(caution))
    }

    fn release(&mut self, number: MemberNumber, admission: Admission, now: Instant) {
        let Some(member) = self.members.get_mut(&number) else { return };
        member.running -= 1;
        match admission {
            Admission::As(Caution::None) => return,
            Admission::As(_) => member.suspects -= 1,
            Admission::Unisolated => member.unisolated -= 1,
        }
        self.pause.take_if(|pause| admission == Admission::As(Caution::Isolated) && pause.queue == member.queue);
        self.search.iter_mut().for_each(|search| search.last_used = now);
    }

    fn blame(&mut self, number: MemberNumber, now: Instant) -> Blame {
        let Some(member) = self.members.get(&number) else { return Blame::Unproven };
        let has_pause = self.pause.as_ref().is_some_and(|pause| pause.queue == member.queue && now < pause.until);
        let is_shared = self.has_other_busy_queue(&member.queue) || !has_pause && Some(now) < self.shared_until;
        let blame = Blame::of_process(1 + usize::from(is_shared), 0 < member.unisolated && 1 < member.running);
        if let Some(member) = self.members.get_mut(&number) {
            member.is_on_record |= blame == Blame::Culprit && 0 < member.running;
        }
        blame
    }

    fn on_stored(&mut self, number: MemberNumber, blame: Blame) {
        let Some(member) = self.members.get_mut(&number) else { return };
        if blame != Blame::Culprit || member.running == 0 {
            member.is_on_record = false;
            if member.contested_at.take().is_some() {
                self.members.values().for_each(|member| member.waiter.wake());
            }
        }
    }
}

/// A member's place among the queues of its process.
#[derive(Debug)]
pub(super) struct Isolation(MemberNumber);

/// The permission to run one job.
#[derive(Debug)]
pub(super) struct Permit(Admission);

impl Isolation {
    /// Registers a member, whose thread waits on `waiter`.
    pub(super) fn join(queue: &Arc<str>, waiter: &Arc<Waiter>) -> Self {
        let members = &mut PROCESS.lock().members;
        let number = members.last_key_value().map_or(0, |(last, _)| last + 1);
        members.insert(
            number,
            MemberJobs { queue: Arc::clone(queue), waiter: Arc::clone(waiter), ..MemberJobs::default() },
        );
        Isolation(number)
    }

    /// Asks to start a job that has had this number of `exempt` crashes.
    pub(super) fn request(&self, caution: Caution, exempt: i16, now: Instant) -> Option<Permit> {
        PROCESS.lock().admit(self.0, caution, exempt, now).map(Permit)
    }

    pub(super) fn release(&self, permit: Permit, now: Instant) {
        PROCESS.lock().release(self.0, permit.0, now);
    }

    /// Returns the blame that the member must store for its running jobs.
    pub(super) fn blame(&self, now: Instant) -> Blame {
        PROCESS.lock().blame(self.0, now)
    }

    /// Notes that the cluster has stored `blame` for all running jobs.
    pub(super) fn on_stored(&self, blame: Blame) {
        PROCESS.lock().on_stored(self.0, blame);
    }
}

impl Drop for Isolation {
    fn drop(&mut self) {
        PROCESS.lock().members.remove(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, SystemClock};

    const PLAIN: Admission = Admission::As(Caution::None);

    /// Returns a process with the members 0 and 1 of different queues, and a function that gives a time in seconds.
    fn two_queues() -> (Process, impl Fn(u64) -> Instant) {
        let (mut process, start) = (Process::new(), SystemClock.instant());
        let member = |queue: &str| MemberJobs { queue: queue.into(), ..MemberJobs::default() };
        process.members.extend([(0, member("a")), (1, member("b"))]);
        (process, move |seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn suspects_run_one_at_a_time_beside_other_jobs_until_the_search_ends() {
        let (mut process, at) = two_queues();
        let admitted = [Caution::Suspect, Caution::Suspect, Caution::None].map(|it| process.admit(0, it, 0, at(0)));
        assert_eq!(admitted, [Some(Admission::As(Caution::Suspect)), None, Some(PLAIN)]);
        assert_eq!((process.admit(0, Caution::Suspect, 0, at(9)), process.blame(0, at(9))), (None, Blame::Culprit));
        assert_eq!(process.admit(0, Caution::Suspect, 0, at(10)), Some(Admission::Unisolated));
        assert_eq!(process.blame(0, at(10)), Blame::Unproven);

        process.release(0, Admission::As(Caution::Suspect), at(11));
        process.release(0, Admission::Unisolated, at(11));
        assert_eq!(process.admit(0, Caution::Suspect, 0, at(16)), Some(Admission::As(Caution::Suspect)));
    }

    #[test]
    fn no_job_starts_beside_a_queue_that_is_on_record_as_the_only_one() {
        let (mut process, at) = two_queues();
        assert_eq!((process.admit(0, Caution::None, 0, at(0)), process.blame(0, at(0))), (Some(PLAIN), Blame::Culprit));
        assert_eq!((process.admit(1, Caution::None, 0, at(1)), process.blame(0, at(1))), (None, Blame::Unproven));
        process.on_stored(0, Blame::Unproven);
        assert_eq!(process.admit(1, Caution::None, 0, at(1)), Some(PLAIN));
        assert_eq!([0, 1].map(|member| process.blame(member, at(5))), [Blame::Unproven; 2]);

        process.release(1, PLAIN, at(5));
        assert_eq!(process.blame(0, at(5)), Blame::Culprit);
        assert_eq!([6, 10, 11].map(|now| process.admit(1, Caution::None, 0, at(now))), [None, None, Some(PLAIN)]);
    }

    #[test]
    fn isolated_job_pauses_other_queues_for_a_bounded_time() {
        let (mut process, at) = two_queues();
        assert_eq!(process.admit(1, Caution::None, 0, at(0)), Some(PLAIN));
        for now in (0..20).map(|step| at(0) + Duration::from_millis(500 * step)) {
            assert_eq!(
                [process.admit(0, Caution::Isolated, 2, now), process.admit(1, Caution::None, 0, now)],
                [None; 2]
            );
        }
        assert_eq!(process.admit(0, Caution::Isolated, 2, at(10)), Some(Admission::As(Caution::Isolated)));
        assert_eq!(process.blame(0, at(10)), Blame::Unproven);
        assert_eq!([19, 20].map(|now| process.admit(1, Caution::None, 0, at(now))), [None, Some(PLAIN)]);
    }

    #[test]
    fn crash_is_attributed_to_an_isolated_job_at_once() {
        let (mut process, at) = two_queues();
        assert_eq!([0, 1].map(|member| process.admit(member, Caution::None, 0, at(0))), [Some(PLAIN); 2]);
        process.release(1, PLAIN, at(0));
        assert!(process.admit(0, Caution::Isolated, 2, at(0)).is_some());
        assert_eq!(process.blame(0, at(0)), Blame::Culprit);
    }
}
