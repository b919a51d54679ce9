//! Tells a developer why the default durability is slow on a machine whose syncs take long, as on a Mac.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

const SLOW_SYNC: Duration = Duration::from_millis(8);
/// A single slow sync may be chance.
const ATTEMPTS: usize = 3;

/// Returns advice if the syncs in `directory` are slow.
pub(crate) fn advice(directory: &Path) -> Option<String> {
    let file = tempfile::tempfile_in(directory).ok()?;
    advice_for(|| time_sync(&file).ok())
}

/// Times a few syncs, and returns advice if all of them are slow. Returns `None` at the first that is fast or fails.
fn advice_for(mut time_sync: impl FnMut() -> Option<Duration>) -> Option<String> {
    let mut fastest = Duration::MAX;
    for _ in 0..ATTEMPTS {
        let took = time_sync()?;
        if took < SLOW_SYNC {
            return None;
        }
        fastest = fastest.min(took);
    }

    let ms = fastest.as_millis();
    Some(format!(
        "a sync takes {ms} ms here, which limits each client to {} writes a second: for development, pass --durability written",
        1000 / ms
    ))
}

#[expect(clippy::disallowed_methods, reason = "the time is only reported")]
fn time_sync(mut file: &std::fs::File) -> std::io::Result<Duration> {
    file.write_all(b"probe")?;
    let began = Instant::now();
    file.sync_data()?;
    Ok(began.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_given_only_if_all_syncs_are_slow() {
        let advice = |all_ms: [u64; ATTEMPTS]| {
            let mut all = all_ms.into_iter().map(Duration::from_millis);
            advice_for(|| all.next())
        };

        assert!(advice([25, 18, 19]).unwrap().contains("18 ms here, which limits each client to 55 writes"));
        assert_eq!(advice([25, 1, 19]), None);
    }
}
