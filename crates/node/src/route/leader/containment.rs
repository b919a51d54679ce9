//! Decides what a request is told if an assertion fails under the latch of its group.

use super::leader_executor::NotExecuted;
use kvorum_catalog::should_panic;
use kvorum_model::ErrorReply;
use kvorum_model::containment::contain;
use kvorum_replica::{Outbox, ShardReplica};

/// Runs an evaluation, which only reads the replica. A panic therefore fails the requests and nothing else.
#[inline]
pub(super) fn contain_evaluation<T>(evaluate: impl FnOnce() -> T) -> Result<T, NotExecuted> {
    let outcome = contain(|| {
        let evaluated = evaluate();
        assert!(!should_panic!("evaluation"), "the simulation has injected this failure");
        evaluated
    });
    outcome.map_err(|panicked| NotExecuted::Refused(panicked.error_reply()))
}

/// Runs `work`, which may change the replica. If it panics, the replica is halted and the request is refused. If it may
/// have stored a log item by then, this function panics too.
#[inline]
pub(super) fn contain_change<T>(
    replica: &mut ShardReplica,
    out: &mut Outbox,
    work: impl FnOnce(&mut ShardReplica, &mut Outbox) -> Result<T, NotExecuted>,
) -> Result<T, NotExecuted> {
    let last_write = replica.last_write();
    if let Ok(answer) = replica.contain(out, work) {
        return answer;
    }

    // A stored item may still be committed. Ending the process leaves its outcome open, which no error here can do.
    let has_stored = replica.last_write() != last_write || out.halted.is_some();
    assert!(!has_stored, "a request that has stored an item cannot be refused");

    // The gateway node must not take the request to the next leader, which it might halt too.
    Err(NotExecuted::Refused(ErrorReply::new(
        "TRYAGAIN the leader's replica has failed: nothing was executed",
    )))
}
