//! How members of a share group take and acknowledge records.

/// Makes an enum whose values have names in properties.
macro_rules! choices {
    ($($(#[$about:meta])* $choice:ident { $($(#[$doc:meta])* $value:ident = $name:literal,)* })*) => {$(
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
        #[non_exhaustive]
        pub enum $choice {
            $($(#[$doc])* $value,)*
        }

        impl $choice {
            /// The value's name in properties.
            pub fn name(self) -> &'static str {
                match self {
                    $($choice::$value => $name,)*
                }
            }

            /// The inverse of [`name`](Self::name).
            pub fn from_name(name: &str) -> Option<Self> {
                [$($choice::$value,)*].into_iter().find(|choice| choice.name() == name)
            }
        }
    )*};
}

choices! {
    /// How a [`ShareConsumer`](crate::queue::ShareConsumer) says what has become of records.
    AcknowledgementMode {
        /// The next poll or commit accepts all records of the last poll.
        #[default]
        Implicit = "implicit",
        /// Each record is acknowledged by itself before the next poll.
        Explicit = "explicit",
    }
    /// How many records a poll returns.
    AcquireMode {
        /// Whole batches, as they are in the log: the last one may exceed `max.poll.records`.
        BatchOptimized = "batch_optimized",
        /// At most `max.poll.records`.
        #[default]
        RecordLimit = "record_limit",
    }
    /// In which order a group works on the records of a partition.
    ShareOrder {
        /// In none: each worker takes the next free record.
        #[default]
        None = "none",
        /// Of records with the same key one at a time, in the order of their offsets.
        Key = "key",
    }
    /// Which topic of a subscription gives the next record.
    ShareTopicOrder {
        /// Topics take turns.
        #[default]
        Rotate = "rotate",
        /// The first of the subscription that has one. Topics behind it can starve.
        Subscription = "subscription",
    }
}
