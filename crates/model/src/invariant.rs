//! Fallbacks for values that only a bug could make absent.

/// An optional value that is always present unless an internal invariant is broken.
pub trait Invariant<T> {
    /// Returns the value. If it is absent, a build with debug assertions panics, so that tests notice the bug. Other
    /// builds return the default, because a panic would stop a whole node.
    fn expect_or_default(self) -> T;
}

impl<T: Default> Invariant<T> for Option<T> {
    #[inline]
    #[track_caller]
    fn expect_or_default(self) -> T {
        debug_assert!(self.is_some(), "a value that must exist is absent");
        self.unwrap_or_default()
    }
}
