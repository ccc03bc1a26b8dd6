//! The values of `isolation.level`.

/// Which transactional records a reader gets. Non-transactional records are returned at both levels.
///
/// The [manual](crate::manual::transactions) explains how to write transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum IsolationLevel {
    /// `read_uncommitted`: all records, including those of open and aborted transactions.
    #[default]
    ReadUncommitted,
    /// `read_committed`: only the records of committed transactions, up to the first offset of the oldest open
    /// transaction. A transaction that was still open in a log imported from Kafka is skipped like an aborted one,
    /// because no producer can end it any more.
    ///
    /// The first time a reader encounters a transaction, the batch headers of the whole partition are scanned once.
    ReadCommitted,
}

impl IsolationLevel {
    /// Returns the name used in properties: `read_uncommitted` or `read_committed`.
    pub fn name(self) -> &'static str {
        match self {
            IsolationLevel::ReadUncommitted => "read_uncommitted",
            IsolationLevel::ReadCommitted => "read_committed",
        }
    }

    /// The inverse of [`name`](IsolationLevel::name).
    ///
    /// ```
    /// use thalweg::IsolationLevel;
    /// assert_eq!(IsolationLevel::from_name("read_committed"), Some(IsolationLevel::ReadCommitted));
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted].into_iter().find(|level| level.name() == name)
    }
}
