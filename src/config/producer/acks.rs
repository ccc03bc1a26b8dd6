//! The values of `acks`.

/// What a producer's acknowledgement waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Acks {
    /// `0`: the acknowledgement resolves as soon as the record is added to its batch, without an offset. Later failures
    /// are only logged and counted.
    None,
    /// `1`: the record has been appended to the log and has its offset. With durability `fsync`, consumers may not see
    /// it yet.
    Leader,
    /// `all` or `-1`: the record meets the topic's [`Durability`](crate::Durability) and is visible to consumers.
    #[default]
    All,
}

impl Acks {
    /// Returns the name used in properties: `0`, `1` or `all`.
    pub fn name(self) -> &'static str {
        match self {
            Acks::None => "0",
            Acks::Leader => "1",
            Acks::All => "all",
        }
    }

    /// The inverse of [`name`](Acks::name), which also takes `-1` for `all`.
    ///
    /// ```
    /// assert_eq!(thalweg::Acks::from_name("-1"), Some(thalweg::Acks::All));
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "0" => Some(Acks::None),
            "1" => Some(Acks::Leader),
            "all" | "-1" => Some(Acks::All),
            _ => None,
        }
    }
}
