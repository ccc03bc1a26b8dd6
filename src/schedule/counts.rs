//! Statistics of scheduled records.

/// Counts of the outcomes of scheduled records since the broker was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleStats {
    /// The number of records that were appended to their topic.
    pub sent: u64,
    /// The number of records that were dropped when due, because their topic or partition no longer existed.
    pub without_topic: u64,
    /// The number of records that were lost because their topic's settings had changed and it rejected them. The reason
    /// is logged.
    pub refused: u64,
    /// The older name of [`deferred`](Self::deferred). Prefer that.
    #[doc(hidden)]
    pub put_off: u64,
    /// The number of times that corrupt data in the schedule was skipped. Its location is logged.
    pub unreadable: u64,
}

impl ScheduleStats {
    /// Returns the number of records that were deferred to the next hour or open, because their target accepts no writes
    /// until the broker is reopened or the partition is repaired. A record counts again for each hour that it waits.
    pub fn deferred(&self) -> u64 {
        self.put_off
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferred_method_returns_the_number_of_deferred_records() {
        assert_eq!(ScheduleStats { put_off: 7, ..ScheduleStats::default() }.deferred(), 7);
    }
}
