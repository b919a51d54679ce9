//! Chooses the extent of a round and its additional latches.
//!
//! The requests of a round share their latches and one write batch, which is cheapest for ordinary commands. A script
//! runs ten times as long, so while threads compete for latches, it gets a round with few of them. The scripts of
//! several connections can then run on several cores.

use super::direct_keyspace;
use crate::evaluate::disk::fetched::Fetched;
use crate::evaluate::idempotency;
use crate::evaluate::site::Isolation;
use crate::local_store::LocalStore;
use crate::session::{Request, Session};
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::shard_of;
use kvorum_model::Group;
use smallvec::SmallVec;

/// A script that uses an undeclared key in another shard has to run again with all latches. The connection's scripts
/// then take all latches at once for this many rounds, because they usually do the same.
const WIDE_ROUNDS: u16 = 64;

/// The number of reads after the last write from which a round of their own costs less than their latches.
const TRAILING_READS_MIN: usize = 4;

/// Returns the leading requests that may share a round, that is, one acquisition of the latches and one write batch.
pub(super) fn next<'q, 'r>(
    local: &LocalStore,
    session: &Session,
    requests: &'q [Request<'r>],
) -> &'q [Request<'r>] {
    // An idempotency key applies to the first write, which gets a round of its own after the requests before it.
    let requests_max =
        match session.request_id.as_ref().and_then(|_| idempotency::first_write_index(requests)) {
            Some(before) => before.max(1),
            None => local.limits.thresholds.round_requests,
        };
    let round = requests.get(..requests_max).unwrap_or(requests);

    // A read of the keyspace needs the earlier writes to be stored, so it can only be the first request of a round.
    let others =
        round.iter().skip(1).take_while(|request| direct_keyspace::read_of(request).is_none()).count();
    let round = round.get(..=others).unwrap_or(round);

    // While threads compete for latches, a script gets a round with few of them, unless it is expected to need all.
    let is_narrowed = session.wide_rounds == 0 && round.len() > 1 && local.namespaces.contention.is_recent();
    if is_narrowed { around_script(round) } else { round }
}

/// Leaves the reads after the last write to the next round, in which they need no latches.
pub(super) fn without_trailing_reads<'q, 'r>(requests: &'q [Request<'r>]) -> &'q [Request<'r>] {
    match requests.iter().rposition(|request| request.spec.is_write()) {
        Some(last) if requests.len() - last > TRAILING_READS_MIN => &requests[..=last],
        _ => requests,
    }
}

/// Returns the leading requests that can form a round in which a script holds only the latches of its own keys.
fn around_script<'q, 'r>(requests: &'q [Request<'r>]) -> &'q [Request<'r>] {
    if requests.len() <= 1 {
        return requests;
    }
    let Some(script) = requests.iter().position(|request| request.spec.runs_scripts()) else {
        return requests;
    };

    let mut script_shards: SmallVec<ShardId, 4> = shards_of(&requests[script]).collect();
    script_shards.sort_unstable();
    let needs_others =
        |request: &Request<'_>| shards_of(request).any(|shard| script_shards.binary_search(&shard).is_err());

    let end = match requests[..script].iter().rposition(needs_others) {
        // The round ends before the script, with the last request that needs another latch.
        Some(last) => last + 1,
        None => {
            let following =
                requests[script + 1..].iter().take_while(|request| !needs_others(request)).count();
            script + 1 + following
        }
    };
    &requests[..end]
}

fn shards_of(request: &Request<'_>) -> impl Iterator<Item = ShardId> {
    request.spec.keys_of(request.args).map(|key| shard_of(request.namespace, key))
}

/// Returns whether a round takes all latches of its namespaces. `is_required` means that its first request has asked
/// for that. If that is a script, the session's next `WIDE_ROUNDS` rounds with scripts do so as well, and each call
/// counts one off.
pub(super) fn latches_all(session: &mut Session, requests: &[Request<'_>], is_required: bool) -> bool {
    let is_script = |request: &Request<'_>| request.spec.runs_scripts();
    if is_required && requests.first().is_some_and(is_script) {
        session.wide_rounds = WIDE_ROUNDS;
    }

    let is_expected = session.wide_rounds > 0 && requests.iter().any(is_script);
    session.wide_rounds -= u16::from(is_expected);
    is_required || is_expected
}

/// Returns `All` if all reads of a round take latches. `fetched` belongs to its first request. That is needed for
/// elements of large collections and for keys that were read ahead. A session that has read elements once takes the
/// latches for all its later rounds with collections.
pub(super) fn isolation(session: &mut Session, requests: &[Request<'_>], fetched: &Fetched) -> Isolation {
    session.reads_elements |= fetched.latched;
    let is_expected = session.reads_elements && requests.iter().any(concerns_collection);
    if fetched.latched || fetched.has_read_ahead || is_expected { Isolation::All } else { Isolation::Each }
}

fn concerns_collection(request: &Request<'_>) -> bool {
    matches!(request.spec.group, Group::Hash | Group::List | Group::Set | Group::SortedSet | Group::Geo)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evaluate::Plan;
    use crate::test_store::{TestStore, with_requests};
    use kvorum_catalog::namespace::NamespaceId;
    use kvorum_model::Reply;

    /// Returns the lengths of the rounds of a pipeline.
    fn rounds(lines: &[&str]) -> Vec<usize> {
        with_requests(NamespaceId::ZERO, lines, |mut rest| {
            let mut lengths = Vec::new();
            while !rest.is_empty() {
                lengths.push(around_script(rest).len());
                rest = &rest[around_script(rest).len()..];
            }
            lengths
        })
    }

    /// Regression: a pipeline held the latches of all its keys while each of its scripts ran.
    #[test]
    fn a_script_shares_its_round_only_with_requests_that_need_no_other_latch() {
        assert_eq!(rounds(&["SET a 1", "SET b 1", "HGET c f"]), [3]);
        assert_eq!(rounds(&["EVAL s 1 a", "EVAL s 1 b", "EVAL s 1 {b}c", "EVAL s 1 a"]), [1, 2, 1]);
        assert_eq!(
            rounds(&["SET b 1", "GET c", "SET a 1", "EVAL s 1 a", "GET b", "HGET b f", "SET c 1"]),
            [2, 2, 3]
        );
        assert_eq!(rounds(&["EVAL s 2 a b", "MGET a b", "EVAL s 1 b", "EVAL s 0", "DEL c"]), [4, 1]);
    }

    #[test]
    fn scripts_get_rounds_of_their_own_only_for_a_while_after_a_wait_for_a_latch() {
        let node = TestStore::new(1);
        let lines = ["EVAL s 1 a", "EVAL s 1 b"];
        let first_round =
            || with_requests(NamespaceId::ZERO, &lines, |all| next(&node.local, &node.session, all).len());
        assert_eq!(first_round(), 2);

        node.local.namespaces.contention.note();
        assert_eq!(first_round(), 1);
        assert!((0..1000).any(|_| first_round() == 2));
    }

    /// Regression: a read took no latch, and so took effect before the earlier writes of its round.
    #[test]
    fn a_read_takes_a_latch_only_after_a_write_of_its_round() {
        let mut node = TestStore::new(1);
        node.run("SET a 1");
        let guard = node.local.standalone().unwrap();
        let latches = |lines: &[&str]| {
            with_requests(NamespaceId::ZERO, lines, |requests| {
                let round = without_trailing_reads(requests);
                Plan::of(&node.local, None, round, Isolation::Each, &guard).latches.iter().count()
            })
        };

        assert_eq!(latches(&["GET b", "INCR a"]), 1);
        assert_eq!(latches(&["INCR a", "GET b"]), 2);
        assert_eq!(latches(&["INCR a", "GET b", "GET b", "GET b", "GET b"]), 1);
    }

    /// Regression: every script of a job queue that derives its keys ran twice.
    #[test]
    fn scripts_take_all_latches_for_a_while_after_one_has_used_an_undeclared_key() {
        let mut node = TestStore::new(1);
        let script = |text: &str| format!("EVAL return(redis.call('INCR',{text})) 1 a");
        assert_eq!(node.run(&script("'b'")), Reply::Integer(1));
        assert_eq!(node.run(&script("'b'")), Reply::Integer(2));
        assert_eq!(node.session.wide_rounds, WIDE_ROUNDS - 2, "the second script has not asked for latches");
        (0..WIDE_ROUNDS).for_each(|_| drop(node.run(&script("KEYS[1]"))));
        assert_eq!(node.session.wide_rounds, 0);
    }
}
