//! Matches results from groups to the requests that wait for them. A request creates a [`Completion`] and
//! takes one [`Token`] from it for each expected result. The tokens pass through the groups, and
//! [`Completions::complete`] delivers each result, from any thread.

use kvorum_catalog::boot_time::now;
use kvorum_sync::Token;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

/// The maximum number of outstanding results. Further requests are refused as busy.
const TOKENS_MAX: usize = 1 << 20;

/// The number of independently locked tables. All tokens of one completion are in the same table.
const STRIPES: usize = 16;

const STRIPE_TOKENS_MAX: usize = TOKENS_MAX / STRIPES;
const STRIPE_BITS: u32 = STRIPES.trailing_zeros();
const SLOT_BITS: u32 = STRIPE_TOKENS_MAX.trailing_zeros();

/// The stripe and the slot index must fit into the low half of a token. The high half holds the generation.
const _: () = assert!(STRIPE_BITS + SLOT_BITS <= 32 && STRIPES.is_power_of_two());

/// The requests of a node that wait for results of type `A`. Cheap to clone.
pub(crate) struct Completions<A> {
    shared: Arc<Shared<A>>,
}

struct Shared<A> {
    stripes: [Mutex<Stripe<A>>; STRIPES],
    /// A round-robin counter that selects the independently locked table in which the next waiting request is
    /// registered.
    next: AtomicUsize,
}

struct Stripe<A> {
    slots: Vec<Slot<A>>,
    free: Vec<u32>,
}

struct Slot<A> {
    /// The generation of the slot. Results for an earlier generation are dropped.
    generation: u32,
    /// The completion that waits for the result, and the index of the result in it.
    owner: Option<(Arc<Owner<A>>, usize)>,
}

/// The state shared by a completion and the threads that deliver its results.
struct Owner<A> {
    state: Mutex<State<A>>,
}

struct State<A> {
    answers: SmallVec<Option<A>, 2>,
    missing: usize,
    waker: Option<Waker>,
}

/// A future that resolves to all expected results, in the order in which their tokens were taken. If it is
/// dropped earlier, the outstanding results are discarded.
pub(crate) struct Completion<A> {
    shared: Arc<Shared<A>>,
    owner: Arc<Owner<A>>,
    stripe: usize,
    tokens: SmallVec<Token, 2>,
}

impl<A> Clone for Completions<A> {
    fn clone(&self) -> Completions<A> {
        Completions { shared: Arc::clone(&self.shared) }
    }
}

impl<A> Default for Completions<A> {
    fn default() -> Completions<A> {
        let stripe = |_| Mutex::new(Stripe { slots: Vec::new(), free: Vec::new() });
        let shared = Shared { stripes: std::array::from_fn(stripe), next: AtomicUsize::new(0) };
        Completions { shared: Arc::new(shared) }
    }
}

impl<A> Completions<A> {
    /// Creates a completion that expects no results yet.
    pub(crate) fn begin(&self) -> Completion<A> {
        let state = State { answers: SmallVec::new(), missing: 0, waker: None };
        Completion {
            shared: Arc::clone(&self.shared),
            owner: Arc::new(Owner { state: Mutex::new(state) }),
            stripe: self.shared.next.fetch_add(1, Relaxed) % STRIPES,
            tokens: SmallVec::new(),
        }
    }

    /// Delivers a result to its request. A duplicate, or a result for a request that is gone, is dropped.
    pub(crate) fn complete(&self, token: Token, answer: A) {
        let (stripe, index, generation) = unpack(token);
        let Some(stripe) = self.shared.stripes.get(stripe) else { return };

        let found = stripe.lock().take(index, generation);
        if let Some((owner, number)) = found {
            owner.answer(number, answer);
        }
    }
}

impl<A> Completion<A> {
    /// Returns a token for one more result, or `None` if too many are outstanding. Must be called before the
    /// completion is awaited.
    pub(crate) fn token(&mut self) -> Option<Token> {
        let number = {
            let mut state = self.owner.state.lock();
            state.answers.push(None);
            state.missing += 1;
            state.answers.len() - 1
        };

        let entry = (Arc::clone(&self.owner), number);
        let added = self.shared.stripes.get(self.stripe).and_then(|stripe| stripe.lock().add(entry));
        let Some((index, generation)) = added else {
            // The table has no free slot, so stop expecting this result.
            let mut state = self.owner.state.lock();
            state.answers.pop();
            state.missing -= 1;
            return None;
        };

        let token = pack(self.stripe, index, generation);
        self.tokens.push(token);
        Some(token)
    }

    /// Returns whether no result is expected.
    pub(crate) fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    /// Blocks the thread until all results have arrived. Returns `None` if that takes longer than `timeout`.
    pub(crate) fn wait_blocking(mut self, timeout: Duration) -> Option<Vec<(Token, A)>> {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let begun = now();

        loop {
            if let Poll::Ready(answers) = Pin::new(&mut self).poll(&mut Context::from_waker(&waker)) {
                return Some(answers);
            }

            let waited = Duration::from_micros(now().micros_since(begun));
            let remaining = timeout.checked_sub(waited)?;
            std::thread::park_timeout(remaining);
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl<A> Future for Completion<A> {
    type Output = Vec<(Token, A)>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let mut state = this.owner.state.lock();
        if state.missing > 0 {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }

        let answers = std::mem::take(&mut state.answers);
        drop(state);

        let tokens = std::mem::take(&mut this.tokens);
        // Skipping an absent result would give the later ones to the wrong requests.
        let answers = answers.into_iter().map(|answer| answer.expect("each token has one result"));
        Poll::Ready(tokens.into_iter().zip(answers).collect())
    }
}

impl<A> Drop for Completion<A> {
    /// Frees the slots of the results that are still outstanding, so that these are discarded when they arrive.
    fn drop(&mut self) {
        if self.owner.state.lock().missing == 0 {
            return;
        }

        let Some(stripe) = self.shared.stripes.get(self.stripe) else { return };
        for token in &self.tokens {
            let (_, index, generation) = unpack(*token);
            // Drop outside the lock, because dropping the owner also drops the results that it holds.
            let forgotten = stripe.lock().take(index, generation);
            drop(forgotten);
        }
    }
}

impl<A> Owner<A> {
    /// Stores the result with index `number`, unless it has arrived already. The last one wakes the waiting request.
    fn answer(&self, number: usize, answer: A) {
        let mut state = self.state.lock();
        if let Some(empty @ None) = state.answers.get_mut(number) {
            *empty = Some(answer);
            state.missing -= 1;
        }

        let waker = if state.missing == 0 { state.waker.take() } else { None };
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<A> Stripe<A> {
    /// Allocates a slot for `entry`, a waiting completion and the index of one of its results. Returns the slot's index
    /// and generation, or `None` if the table is full.
    fn add(&mut self, entry: (Arc<Owner<A>>, usize)) -> Option<(u32, u32)> {
        if let Some(free) = self.free.pop() {
            let slot = self.slots.get_mut(free as usize)?;
            slot.owner = Some(entry);
            return Some((free, slot.generation));
        }

        if self.slots.len() == STRIPE_TOKENS_MAX {
            return None;
        }

        self.slots.push(Slot { generation: 1, owner: Some(entry) });
        Some(((self.slots.len() - 1) as u32, 1))
    }

    /// Frees a slot and returns its owner, unless the slot has moved on to another generation.
    fn take(&mut self, index: u32, generation: u32) -> Option<(Arc<Owner<A>>, usize)> {
        let slot = self.slots.get_mut(index as usize).filter(|slot| slot.generation == generation)?;
        let owner = slot.owner.take()?;

        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(index);
        Some(owner)
    }
}

/// Packs a token: generation (32 bits) · stripe · slot index.
fn pack(stripe: usize, index: u32, generation: u32) -> Token {
    Token((u64::from(generation) << 32) | ((stripe as u64) << SLOT_BITS) | u64::from(index))
}

/// Returns the stripe, slot index and generation of a token.
fn unpack(token: Token) -> (usize, u32, u32) {
    let low = token.0 as u32;
    let stripe = (low >> SLOT_BITS) as usize;
    let index = low & ((1 << SLOT_BITS) - 1);
    let generation = (token.0 >> 32) as u32;
    (stripe, index, generation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::task::Wake;

    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    fn poll<A>(wait: &mut Completion<A>, count: &Arc<Count>) -> Poll<Vec<(Token, A)>> {
        Pin::new(wait).poll(&mut Context::from_waker(&Waker::from(Arc::clone(count))))
    }

    fn wait_of_one<A>(completions: &Completions<A>) -> Completion<A> {
        let mut wait = completions.begin();
        wait.token().unwrap();
        wait
    }

    #[test]
    fn results_arrive_in_token_order_and_wake_the_waiter_once() {
        let (completions, count) = (Completions::default(), Arc::new(Count(AtomicUsize::new(0))));
        let mut wait = completions.begin();
        let tokens = [wait.token().unwrap(), wait.token().unwrap(), wait.token().unwrap()];
        assert!(poll(&mut wait, &count).is_pending());
        for (token, answer) in [(tokens[2], 'c'), (tokens[0], 'a'), (tokens[0], 'x'), (tokens[1], 'b')] {
            assert_eq!(count.0.load(SeqCst), 0, "not before the last");
            completions.complete(token, answer);
        }
        assert_eq!(count.0.load(SeqCst), 1);
        let expected = vec![(tokens[0], 'a'), (tokens[1], 'b'), (tokens[2], 'c')];
        assert_eq!(poll(&mut wait, &count), Poll::Ready(expected));
        assert!(completions.begin().is_empty() && !wait_of_one(&completions).is_empty());
        assert!(poll(&mut completions.begin(), &count).is_ready(), "one that expects nothing is over");
    }

    #[test]
    fn a_result_for_a_dropped_wait_reaches_no_other_waiter() {
        let (completions, count) = (Completions::default(), Arc::new(Count(AtomicUsize::new(0))));
        let dropped = wait_of_one(&completions);
        let stale = dropped.tokens[0];
        drop(dropped);
        // Waiters are spread round robin over the independently locked tables (stripes), so one of these
        // reuses the freed slot.
        let mut others: Vec<_> = (0..STRIPES).map(|_| completions.begin()).collect();
        let tokens: Vec<_> = others.iter_mut().map(|wait| wait.token().unwrap()).collect();
        assert!(tokens.iter().any(|token| token.0 as u32 == stale.0 as u32), "the place is used again");
        completions.complete(stale, 0);
        for (wait, token) in others.iter_mut().zip(tokens) {
            assert!(poll(wait, &count).is_pending());
            completions.complete(token, 1);
            assert_eq!(poll(wait, &count), Poll::Ready(vec![(token, 1)]));
        }
    }

    #[test]
    fn the_table_is_bounded_and_recovers() {
        let completions = Completions::<()>::default();
        let mut wait = completions.begin();
        assert_eq!(std::iter::from_fn(|| wait.token()).count(), STRIPE_TOKENS_MAX);
        drop(wait);
        let mut later: Vec<_> = (0..STRIPES).map(|_| completions.begin()).collect();
        assert!(later.iter_mut().all(|wait| wait.token().is_some()));
    }

    #[test]
    fn other_threads_complete_tokens_while_the_owner_waits() {
        let completions = Completions::default();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for _ in 0..200 {
            let mut wait = completions.begin();
            let tokens: Vec<_> = (0..4).map(|_| wait.token().unwrap()).collect();
            std::thread::scope(|scope| {
                for (number, token) in tokens.iter().enumerate() {
                    let completions = completions.clone();
                    scope.spawn(move || completions.complete(*token, number));
                }
                let answers = runtime.block_on(wait);
                assert_eq!(answers.into_iter().map(|(_, number)| number).collect::<Vec<_>>(), [0, 1, 2, 3]);
            });
        }
    }
}
