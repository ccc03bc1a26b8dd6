//! The log of a time in which the cluster cannot be used.

use std::time::{Duration, Instant};

use crate::error::Error;
use crate::sync::Arc;

const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// How long there must be no error before an outage can end.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The shortest outage in which other members may have missed their sessions, and how long they may take to recover from it.
const LONG_OUTAGE: Duration = Duration::from_secs(3);
const AFTERMATH: Duration = Duration::from_secs(30);

/// Logs when an outage begins, while it lasts, and when it ends.
#[derive(Debug)]
pub(super) struct OutageLog {
    queue: Arc<str>,
    /// The subject of the messages.
    actor: &'static str,
    current: Option<Outage>,
    long_one_ended_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    began_at: Instant,
    last_error: Instant,
    next_warning: Instant,
}

impl Outage {
    fn is_long(self) -> bool {
        self.began_at + LONG_OUTAGE <= self.last_error
    }
}

impl OutageLog {
    pub(super) fn new(queue: &Arc<str>, actor: &'static str) -> Self {
        OutageLog { queue: Arc::clone(queue), actor, current: None, long_one_ended_at: None }
    }

    /// Notes the error of a call that ran from `began_at` until `now`.
    pub(super) fn on_error(&mut self, error: &Error, began_at: Instant, now: Instant) {
        let outage = self.current.get_or_insert(Outage { began_at, last_error: now, next_warning: now });
        outage.last_error = now;
        if outage.next_warning <= now {
            outage.next_warning = now + WARNING_INTERVAL;
            tracing::warn!(queue = &*self.queue, "{} cannot continue for now: {error}", self.actor);
        }
    }

    /// Returns whether a response of the cluster would end an outage.
    pub(super) fn may_end(&self, now: Instant) -> bool {
        self.current.is_some_and(|outage| outage.last_error + QUIET_TIME <= now)
    }

    /// Notes that the cluster has responded.
    pub(super) fn on_response(&mut self, now: Instant) {
        let Some(outage) = self.current.take() else { return };
        if outage.is_long() {
            self.long_one_ended_at = Some(now);
        }
        // A filter that shows the beginning must show the end too.
        let seconds = now.saturating_duration_since(outage.began_at).as_secs_f64();
        tracing::warn!(queue = &*self.queue, "{} can continue after an interruption of {seconds:.1} s", self.actor);
    }

    /// Returns whether other members may still be recovering from an outage.
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        self.current.is_some_and(Outage::is_long) || self.long_one_ended_at.is_some_and(|end| now < end + AFTERMATH)
    }

    /// Like [`is_recent`](Self::is_recent), but only while the cluster responds to this member.
    pub(super) fn has_recently_ended(&self, now: Instant) -> bool {
        self.current.is_none() && self.is_recent(now)
    }
}
