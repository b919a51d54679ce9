//! Collects work into batches without a timer, by yielding to other tasks for as long as they add to it. This
//! pays off because a network send or a disk sync costs as much for one message as for many.

use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of times that `gather` yields to the thread's other tasks.
const TURNS_MAX: usize = 4;

/// `gather` stops yielding after this time. If the other tasks run for this long, the batch is large anyway.
const GATHER_WITHIN: Duration = Duration::from_micros(500);

/// Yields to the thread's I/O and other tasks for as long as that changes the value of `gathered`. It never
/// waits for data to arrive: on an idle thread it returns after one turn.
pub async fn gather<T: PartialEq>(gathered: impl Fn() -> T) {
    let begun = Instant::now();
    let mut before = gathered();
    for _ in 0..TURNS_MAX {
        tokio::task::yield_now().await;
        let after = gathered();
        if after == before || begun.elapsed() >= GATHER_WITHIN {
            return;
        }
        before = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn gathering_stops_at_the_first_idle_turn_or_at_the_turn_limit() {
        for (bringing, turns) in [(0, 1), (2, 3), (usize::MAX, TURNS_MAX)] {
            let (looks, begun) = (Cell::new(0), Instant::now());
            gather(|| looks.replace(looks.get() + 1).min(bringing)).await;
            assert_eq!((looks.get() - 1, begun.elapsed()), (turns, Duration::ZERO));
        }
    }
}
