//! The ranked locks of a log: cleaning, removing, sealing, writing and grouping, which must be taken in this order.

pub(super) use crate::sync::{LockRank, RankedGuard, RankedMutex};
