//! How the members of a group come to their partitions.

/// How the members of a group come to their partitions. All members of a group use the same protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum GroupProtocol {
    /// `classic`: one of the members shares the partitions out, by a strategy that all of them know, while the others wait.
    #[default]
    Classic,
    /// `consumer`: the coordinator shares them out, and each member goes over to its new partitions by itself (KIP-848).
    Consumer,
}

impl GroupProtocol {
    /// The value in properties: `classic` or `consumer`.
    pub fn name(self) -> &'static str {
        match self {
            GroupProtocol::Classic => "classic",
            GroupProtocol::Consumer => "consumer",
        }
    }

    /// The inverse of [`name`](GroupProtocol::name), in capital letters as well.
    ///
    /// ```
    /// assert_eq!(thalweg::GroupProtocol::from_name("CONSUMER"), Some(thalweg::GroupProtocol::Consumer));
    /// ```
    pub fn from_name(name: &str) -> Option<Self> {
        [GroupProtocol::Classic, GroupProtocol::Consumer]
            .into_iter()
            .find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }
}
