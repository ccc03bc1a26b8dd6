//! Which records of transactions a reader gets.

/// Which records of transactions a reader gets. Those that are in no transaction come at both levels.
///
/// The [manual](crate::manual::transactions) says how they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum IsolationLevel {
    /// `read_uncommitted`: all, also those of transactions that are open or were aborted.
    #[default]
    ReadUncommitted,
    /// `read_committed`: those of committed transactions, up to where the oldest open one begins. One that came with a log of
    /// Kafka's and has no end is passed over like an aborted one: nobody can end it any more.
    ///
    /// The first reader that meets a transaction has the batch headers of the whole partition read, once.
    ReadCommitted,
}

impl IsolationLevel {
    /// The value in properties: `read_uncommitted` or `read_committed`.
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
    pub fn from_name(name: &str) -> Option<Self> {
        [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted].into_iter().find(|level| level.name() == name)
    }
}
