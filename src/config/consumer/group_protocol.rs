//! The values of `group.protocol`.

/// The protocol by which a group's partitions are assigned. All members of a group must use the same protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum GroupProtocol {
    /// `classic`: the group leader computes the assignment with a strategy that all members support, while the other
    /// members wait.
    #[default]
    Classic,
    /// `consumer`: the coordinator computes the assignment, and each member moves to its new partitions independently
    /// (KIP-848).
    Consumer,
}

impl GroupProtocol {
    /// Returns the name used in properties: `classic` or `consumer`.
    pub fn name(self) -> &'static str {
        match self {
            GroupProtocol::Classic => "classic",
            GroupProtocol::Consumer => "consumer",
        }
    }

    /// The inverse of [`name`](GroupProtocol::name). Case is ignored.
    ///
    /// ```
    /// assert_eq!(thalweg::GroupProtocol::from_name("CONSUMER"), Some(thalweg::GroupProtocol::Consumer));
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        [GroupProtocol::Classic, GroupProtocol::Consumer]
            .into_iter()
            .find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }
}
