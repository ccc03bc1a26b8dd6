//! The enum-valued settings of share consumers.

/// Defines enums with `name` and `from_name`, for use in properties.
macro_rules! choices {
    ($($(#[$about:meta])* $choice:ident { $($(#[$doc:meta])* $value:ident = $name:literal,)* })*) => {$(
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
        #[non_exhaustive]
        pub enum $choice {
            $($(#[$doc])* $value,)*
        }

        impl $choice {
            /// Returns the name used in properties.
            pub fn name(self) -> &'static str {
                match self {
                    $($choice::$value => $name,)*
                }
            }

            /// The inverse of [`name`](Self::name).
            #[doc(hidden)]
            pub fn from_name(name: &str) -> Option<Self> {
                [$($choice::$value,)*].into_iter().find(|choice| choice.name() == name)
            }
        }
    )*};
}

choices! {
    /// How a [`ShareConsumer`](crate::queue::ShareConsumer) acknowledges records.
    AcknowledgementMode {
        /// The next poll or commit accepts all records of the last poll.
        #[default]
        Implicit = "implicit",
        /// The application acknowledges each record before the next poll.
        Explicit = "explicit",
    }
    /// How many records a poll returns.
    AcquireMode {
        /// Whole batches, as stored in the log. The last batch may take the poll beyond `max.poll.records`.
        BatchOptimized = "batch_optimized",
        /// At most `max.poll.records`.
        #[default]
        RecordLimit = "record_limit",
    }
    /// The order in which a share group processes the records of a partition.
    ShareOrder {
        /// No order: each worker takes the next available record.
        #[default]
        None = "none",
        /// Records with the same key are processed one at a time, in offset order.
        Key = "key",
    }
    /// Which of the subscribed topics supplies the next record.
    ShareTopicOrder {
        /// Topics take turns.
        #[default]
        Rotate = "rotate",
        /// The first topic in the subscription that has an available record. Later topics can starve.
        Subscription = "subscription",
    }
}
