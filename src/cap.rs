//! Limits that a simulation can lower, so that its short histories reach them.

/// A limit, or the size of a window or a buffer. Outside a simulation, it compiles to its normal value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cap<T> {
    normal: T,
    /// The lower value, and the line that defines it. The seed decides for each line whether that value applies.
    #[cfg(feature = "_scheduler")]
    small: (T, u32),
}

impl<T: Copy + Ord> Cap<T> {
    /// Creates a cap. The code that uses it must be correct with either value.
    #[cfg_attr(feature = "_scheduler", track_caller)]
    #[cfg_attr(not(feature = "_scheduler"), expect(unused_variables, reason = "only a simulation lowers caps"))]
    pub(crate) const fn new(normal: T, small: T) -> Self {
        Cap {
            normal,
            #[cfg(feature = "_scheduler")]
            small: (small, std::panic::Location::caller().line()),
        }
    }

    /// Returns the value in force, which is the same throughout a simulation.
    #[inline(always)]
    pub(crate) fn get(self) -> T {
        #[cfg(feature = "_scheduler")]
        if crate::scheduler::is_cap_lowered(self.small.1) {
            return self.small.0.min(self.normal);
        }
        self.normal
    }
}
