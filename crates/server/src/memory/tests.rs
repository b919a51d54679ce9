//! Tests of the memory limit of connections.

use super::eviction::{SEARCH_EVERY, SPARED_FOR};
use super::*;
use std::net::Ipv4Addr;

fn reservation(memory: &Arc<Memory>, bytes: usize) -> (Reservation, Arc<Account>) {
    let account = memory.account((Ipv4Addr::LOCALHOST, 1).into());
    let mut reservation = Reservation::new(memory, &account);
    reservation.set(bytes);
    (reservation, account)
}

fn account() -> Arc<Memory> {
    Arc::new(Memory::new(100 << 10, Arc::default(), |_| {}))
}

fn closed(memory: &Memory) -> u64 {
    counters::read(&memory.counters.closed_over_limit)
}

/// Regression: while the server was fetching a long reply for a client that had left, it disconnected another
/// client as the largest user of memory, although that client was reading its replies.
#[tokio::test(start_paused = true)]
async fn no_connection_is_closed_while_a_reply_is_read() {
    let memory = account();
    let (_input, sender) = reservation(&memory, 60 << 10);
    let (reply, asker) = reservation(&memory, 40 << 10);
    for account in [&sender, &asker] {
        account.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
    }
    reply.set_parts(0, 0, 40 << 10);
    let mut spared = Duration::ZERO;
    while sender.task.lock().is_some() {
        memory.evict_largest();
        tokio::time::advance(EVICTION_DELAY).await;
        spared += EVICTION_DELAY;
    }
    assert_eq!(spared, SPARED_FOR + EVICTION_DELAY, "the disk may be stuck");
    // A connection that waits for memory is not fetching its reply, so it does not defer disconnections.
    let (_other, next) = reservation(&memory, 60 << 10);
    next.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
    let waiting = WaitGuard::new(&memory, Some(&asker), 0);
    memory.evict_largest();
    assert!(next.task.lock().is_none());
    drop(waiting);
}

/// Regression: an estimate of 300 GB for a reply counted as used memory.
#[tokio::test]
async fn an_estimated_reply_reserves_at_most_the_limit() {
    let memory = account();
    let (_reservation, account) = reservation(&memory, 0);
    assert_eq!(memory.room_for_reply(300 << 30, &account).await, 100 << 10);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_connection_resumes_as_soon_as_memory_is_released() {
    let memory = account();
    let (mut first, _) = reservation(&memory, 90 << 10);
    let begun = Instant::now();
    memory.room(10 << 10).await;
    tokio::join!(memory.room(20 << 10), async { first.set(80 << 10) });
    assert_eq!((begun.elapsed(), closed(&memory)), (Duration::ZERO, 0));
    drop(first);
    assert_eq!((memory.held_bytes(), memory.accounts.lock().len()), (0, 0));
}

/// Regression: a client that wrote a long pipeline before it read a reply was disconnected,
/// although no other needed the memory.
#[test]
fn a_single_connection_may_exceed_the_shared_limit() {
    let memory = account();
    let (mut alone, account) = reservation(&memory, 120 << 10);
    assert!(memory.is_full() && !memory.is_full_for(&account));
    let (other, _) = reservation(&memory, 10 << 10);
    assert!(memory.is_full_for(&account));
    drop(other);
    alone.set(140 << 10);
    assert!(memory.is_full_for(&account));
}

#[tokio::test(start_paused = true)]
async fn the_largest_user_continues_when_the_limit_is_exceeded() {
    let memory = account();
    let (mut most, first) = reservation(&memory, 80 << 10);
    let (_less, second) = reservation(&memory, 60 << 10);
    let begun = Instant::now();
    memory.wait_below_limit(&first).await;
    tokio::join!(memory.wait_below_limit(&second), async { most.set(40 << 10) });
    assert_eq!((begun.elapsed(), closed(&memory)), (Duration::ZERO, 0));
}

#[tokio::test(start_paused = true)]
async fn the_largest_user_is_closed_if_no_memory_is_released() {
    let memory = account();
    let (_little, little) = reservation(&memory, 40 << 10);
    let (much, account) = reservation(&memory, 60 << 10);
    let stalled = tokio::spawn(async move {
        let _much = much;
        std::future::pending::<()>().await;
    });
    account.set_task(stalled.abort_handle());
    little.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
    memory.room(10 << 10).await;
    assert!(stalled.await.unwrap_err().is_cancelled());
    assert_eq!((memory.held_bytes(), closed(&memory)), (40 << 10, 1));
}

/// Starts clients that hold 5 KiB each until they are disconnected, and that have stalled now.
fn stalled_clients(memory: &Arc<Memory>, count: usize) {
    for _ in 0..count {
        let (held, account) = reservation(memory, 5 << 10);
        let task = tokio::spawn(async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        account.set_task(task.abort_handle());
        account.set_awaited(true);
    }
}

/// Regression: one client was disconnected per second, so a request waited for as many seconds as there were stalled
/// clients.
#[tokio::test(start_paused = true)]
async fn as_many_stalled_clients_as_necessary_are_closed_at_once() {
    let memory = account();
    let (_reading, reader) = reservation(&memory, 20 << 10);
    reader.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
    stalled_clients(&memory, 16);
    let begun = Instant::now();
    memory.room(60 << 10).await;
    assert!(begun.elapsed() <= EVICTION_DELAY + SEARCH_EVERY, "{:?} on the paused clock", begun.elapsed());
    assert_eq!(closed(&memory), 12);
    assert!(reader.task().is_some(), "the largest user has not stalled");
}

/// Regression: a client that sent a few bytes now and then never counted as stalled, and each group of such clients in the
/// queue delayed the requests behind it by another second.
#[tokio::test(start_paused = true)]
async fn slow_clients_in_the_queue_do_not_delay_a_later_request_one_by_one() {
    let memory = account();
    for _ in 0..40 {
        let ((mut held, account), memory) = (reservation(&memory, 0), Arc::clone(&memory));
        let own = Arc::clone(&account);
        let task = tokio::spawn(async move {
            memory.room(25 << 10).await;
            held.set(25 << 10);
            loop {
                let awaited = own.awaited();
                tokio::time::sleep(EVICTION_DELAY / 4).await;
                drop(awaited);
                own.note_moved(100);
            }
        });
        account.set_task(task.abort_handle());
    }
    tokio::time::sleep(EVICTION_DELAY / 2).await;
    let begun = Instant::now();
    memory.room(30 << 10).await;
    assert!(begun.elapsed() <= EVICTION_DELAY + SEARCH_EVERY, "{:?} on the paused clock", begun.elapsed());
}

/// Regression: small commands queued behind a request that waited for much memory.
#[tokio::test(start_paused = true)]
async fn a_small_command_does_not_wait_behind_a_large_request() {
    let memory = account();
    let (mut held, _) = reservation(&memory, 100 << 10);
    let small = async { tokio::join!(memory.admission(), async { held.set(90 << 10) }) };
    tokio::select! {
        biased;
        () = memory.room(60 << 10) => panic!("there is no room"),
        () = tokio::time::sleep(EVICTION_DELAY) => panic!("the small command waits"),
        _ = small => {}
    }
}

/// Regression: an upload that took more than a second was cut off as soon as another client waited for memory.
#[tokio::test(start_paused = true)]
async fn a_client_that_progresses_is_not_closed() {
    let memory = account();
    let (held, sender) = reservation(&memory, 90 << 10);
    sender.set_task(tokio::spawn(std::future::pending::<()>()).abort_handle());
    let upload = async {
        for _ in 0..9 {
            tokio::time::sleep(EVICTION_DELAY / 4).await;
            sender.note_moved(10 << 10);
        }
        drop(held);
    };
    tokio::join!(upload, memory.room(60 << 10));
    assert_eq!(closed(&memory), 0);
}
