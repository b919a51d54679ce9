//! Batching without a timer: a send or a sync costs as much for one message as for many.

use std::time::Duration;
use tokio::time::Instant;

/// Turns that the other tasks of the thread get at most.
const TURNS_MAX: usize = 4;

/// No further turn begins after this: turns that take so long bring large batches anyway.
const GATHER_WITHIN: Duration = Duration::from_micros(500);

/// Lets the thread see to its sockets and its other tasks, for as long as that changes what is `gathered`. It never waits for something to arrive: an idle
/// thread goes on after one turn.
pub async fn gather<T: PartialEq>(gathered: impl Fn() -> T) {
    let (begun, mut before) = (Instant::now(), gathered());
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
    async fn gathering_ends_with_the_first_turn_that_brings_nothing_and_under_a_flood() {
        for (bringing, turns) in [(0, 1), (2, 3), (usize::MAX, TURNS_MAX)] {
            let (looks, begun) = (Cell::new(0), Instant::now());
            gather(|| looks.replace(looks.get() + 1).min(bringing)).await;
            assert_eq!((looks.get() - 1, begun.elapsed()), (turns, Duration::ZERO));
        }
    }
}
