//! Hash tables whose order of iteration follows from the seed in a simulation. Applications get the usual hashers.

#![allow(clippy::disallowed_types, reason = "this module is the seam")]

#[cfg(feature = "_scheduler")]
pub(crate) use seeded::{FastState, RandomState};

pub(crate) type HashMap<K, V, S = RandomState> = std::collections::HashMap<K, V, S>;
pub(crate) type HashSet<T, S = RandomState> = std::collections::HashSet<T, S>;

#[cfg(not(feature = "_scheduler"))]
pub(crate) type RandomState = std::hash::RandomState;

/// A faster hasher, which resists chosen keys less well.
#[cfg(not(feature = "_scheduler"))]
pub(crate) type FastState = foldhash::fast::RandomState;

#[cfg(feature = "_scheduler")]
mod seeded {
    use std::hash::{BuildHasher, DefaultHasher, Hasher};

    use foldhash::fast::{FixedState, FoldHasher};

    use crate::random::random_u64;

    pub(crate) type RandomState = Seeded<DefaultHasher>;
    pub(crate) type FastState = Seeded<FoldHasher<'static>>;

    /// Builds copies of a hasher that has been seeded once.
    #[derive(Clone)]
    pub(crate) struct Seeded<H>(H);

    impl Default for RandomState {
        fn default() -> Self {
            let mut hasher = DefaultHasher::new();
            hasher.write_u64(random_u64());
            Seeded(hasher)
        }
    }

    impl Default for FastState {
        fn default() -> Self {
            Seeded(FixedState::with_seed(random_u64()).build_hasher())
        }
    }

    impl<H: Hasher + Clone> BuildHasher for Seeded<H> {
        type Hasher = H;

        fn build_hasher(&self) -> H {
            self.0.clone()
        }
    }

    impl<H> std::fmt::Debug for Seeded<H> {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Seeded")
        }
    }
}
