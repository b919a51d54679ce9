//! Lets a slow test run in a small form by default, and whole with `SLOW_TESTS=1`, as in CI.

/// Returns `whole` with `SLOW_TESTS=1`, and otherwise `small`.
///
/// # Panics
/// If the variable has another value than 0 or 1, so that a misspelling cannot shorten a run.
pub fn sized<T>(small: T, whole: T) -> T {
    match std::env::var_os("SLOW_TESTS").unwrap_or_default().to_str() {
        Some("" | "0") => small,
        Some("1") => whole,
        _ => panic!("SLOW_TESTS must be 0 or 1"),
    }
}

/// Returns all `cases` with `SLOW_TESTS=1`, and otherwise one in `step`, beginning with the first.
pub fn sampled<T>(step: usize, cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    cases.into_iter().step_by(sized(step, 1))
}
