//! Lets the requests that are ready on one thread share an operation, such as a message to another node.

use kvorum_transport::gather;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

/// The number of independent per-thread queues.
const STRIPES: usize = 64;

/// The maximum number of requests that share an operation. The callers limit the size of each.
pub(crate) const MEMBERS_MAX: usize = 128;

/// The requests of one operation. The list is empty once the operation has begun.
type Members<I, O> = Mutex<Vec<(I, oneshot::Sender<O>)>>;
type Stripe<K, I, O> = Mutex<Vec<(K, Weak<Members<I, O>>)>>;

/// The operations that requests can still join. Requests with the same key `K` each contribute an input `I`, and
/// get an output `O`.
pub(crate) struct Gatherer<K, I, O>([Stripe<K, I, O>; STRIPES]);

impl<K, I, O> Default for Gatherer<K, I, O> {
    fn default() -> Self {
        Gatherer(std::array::from_fn(|_| Mutex::default()))
    }
}

impl<K: Copy + PartialEq + Send + 'static, I: Send + 'static, O: Send + 'static> Gatherer<K, I, O> {
    /// Adds `input` to an operation that has not begun yet. Once this thread has processed its ready input, `run`
    /// gets all inputs and returns their outputs in the same order. The receiver fails if `run` returns too few
    /// outputs, or if the runtime shuts down.
    pub(crate) fn join<C: Clone + Send + 'static, F: Future<Output = Vec<O>> + Send + 'static>(
        &self,
        context: &C,
        key: K,
        input: I,
        run: fn(C, K, Vec<I>) -> F,
    ) -> oneshot::Receiver<O> {
        self.join_with_senders(context, key, input, move |context, inputs, senders| async move {
            for (sender, output) in senders.into_iter().zip(run(context, key, inputs).await) {
                // A request whose client has disconnected no longer waits.
                let _ = sender.send(output);
            }
        })
    }

    /// Adds `input` to this thread's newest operation for `key`, and returns the receiver of its output. If that
    /// operation is full or has begun, spawns a new one, and only then are `context` and `run` used. Unlike in
    /// [`Gatherer::join`], `run` gets a sender for each input, so that it can send each output as soon as it has it.
    pub(crate) fn join_with_senders<C: Clone + Send + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        context: &C,
        key: K,
        input: I,
        run: impl FnOnce(C, Vec<I>, Vec<oneshot::Sender<O>>) -> F + Send + 'static,
    ) -> oneshot::Receiver<O> {
        let (sender, receiver) = oneshot::channel();
        let Some(mut open) = self.0.get(STRIPE.with(|stripe| *stripe)).map(Mutex::lock) else {
            return receiver;
        };

        // An operation without members has already begun.
        if let Some((_, newest)) = open.iter().rfind(|(other, _)| *other == key)
            && let Some(members) = newest.upgrade()
        {
            let mut members = members.lock();
            if (1..MEMBERS_MAX).contains(&members.len()) {
                members.push((input, sender));
                return receiver;
            }
        }

        let members = Arc::new(Mutex::new(vec![(input, sender)]));
        let context = context.clone();
        open.retain(|(_, members)| members.strong_count() > 0);
        open.push((key, Arc::downgrade(&members)));
        drop(open);

        tokio::spawn(async move {
            // Yield to the other tasks of this thread while they add further members.
            gather(|| members.lock().len()).await;
            let (inputs, senders): (Vec<_>, Vec<_>) = members.lock().drain(..).unzip();
            drop(members);
            run(context, inputs, senders).await;
        });
        receiver
    }
}

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The index of this thread's queue.
    static STRIPE: usize = THREADS.fetch_add(1, Relaxed) % STRIPES;
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::Semaphore;

    /// Gives each request its own input and the number of requests that shared the operation.
    async fn count(begun: Arc<Semaphore>, _key: char, inputs: Vec<usize>) -> Vec<(usize, usize)> {
        begun.add_permits(1);
        tokio::task::yield_now().await;
        inputs.iter().map(|input| (*input, inputs.len())).collect()
    }

    #[tokio::test]
    async fn requests_with_one_key_share_an_operation_up_to_the_limit() {
        let (gatherer, begun) = (Gatherer::default(), Arc::new(Semaphore::new(0)));
        let other = gatherer.join(&begun, 'b', 0, count);
        let all: Vec<_> =
            (0..MEMBERS_MAX + 2).map(|input| gatherer.join(&begun, 'a', input, count)).collect();
        // Skipping the first request cancels it, which must not affect the others.
        for (input, output) in all.into_iter().enumerate().skip(1) {
            assert_eq!(output.await, Ok((input, if input < MEMBERS_MAX { MEMBERS_MAX } else { 2 })));
        }
        assert_eq!(other.await, Ok((0, 1)));
    }

    /// A read that joined a quorum round after its start could return a value from a deposed leader.
    #[tokio::test]
    async fn no_request_joins_an_operation_that_has_begun() {
        let (gatherer, begun) = (Gatherer::default(), Arc::new(Semaphore::new(0)));
        let first = gatherer.join(&begun, 'a', 1, count);
        begun.acquire().await.unwrap().forget();
        let second = gatherer.join(&begun, 'a', 2, count);
        assert_eq!((first.await, second.await), (Ok((1, 1)), Ok((2, 1))));
    }
}
