//! The leader's evaluation of pushes and pops on a list. A command's reads and writes depend on the leader's
//! tree, and its reply may be sent once everything that it observed is committed.

use kvorum_sync::{Input, OpId, Proposal, Token};

use crate::client::{Asks, Reply, Request, with_record};
use crate::fifo::{QueueResult, Step};
use crate::node::Node;
use crate::server::Verdict;
use crate::tree::{Key, Tree, Value, WriteSet};
use crate::world::World;

/// The key that stores the positions of the list's head and tail.
const ENDS: Key = 1 << 10;
/// The key of the element at position 0. Later positions use consecutive keys.
const ELEMENTS: Key = 1 << 12;

/// The bounds of the list: the positions of the first element and of the next one to be pushed, and the
/// version at which they were written.
struct Ends {
    first: u32,
    next: u32,
    version: u64,
}

impl Ends {
    fn of(tree: &Tree) -> Ends {
        let (version, value) = tree.newest(ENDS, OpId::MAX);
        let value = value.unwrap_or(0);
        Ends { first: (value >> 32) as u32, next: value as u32, version }
    }

    fn put(first: u32, next: u32) -> (Key, Value) {
        (ENDS, Some(u64::from(first) << 32 | u64::from(next)))
    }
}

/// The result of evaluating a command: its writes, if any, its reply, and the versions that it observed.
struct Evaluated {
    writes: Option<WriteSet>,
    answer: Option<Reply>,
    saw: Vec<u64>,
}

fn evaluate(tree: &Tree, asks: &Asks, id: Option<Key>) -> Evaluated {
    if let Some(id) = id {
        let (version, record) = tree.newest(id, OpId::MAX);
        if record.is_some() {
            let answer = match asks {
                Asks::Pop => Reply::Saw { value: record, version },
                _ => Reply::Done { version },
            };
            return Evaluated { writes: None, answer: Some(answer), saw: vec![version] };
        }
    }
    let Ends { first, next, version } = Ends::of(tree);
    let put = |puts| Some(WriteSet { clear: false, puts });
    match asks {
        Asks::Push(value) => {
            let puts = vec![Ends::put(first, next + 1), (ELEMENTS + next, Some(*value))];
            Evaluated { writes: put(puts), answer: None, saw: vec![version] }
        }
        _ if first == next => {
            let answer = Some(Reply::Saw { value: None, version });
            Evaluated { writes: None, answer, saw: vec![version] }
        }
        _ => {
            let (written, value) = tree.newest(ELEMENTS + first, OpId::MAX);
            let mut puts = vec![Ends::put(first + 1, next), (ELEMENTS + first, None)];
            // Store the element in the idempotency record, so that a retry returns the same one.
            puts.extend(id.map(|id| (id, value)));
            let answer = Some(Reply::Saw { value, version: written });
            Evaluated { writes: put(puts), answer, saw: vec![version, written] }
        }
    }
}

impl Node {
    /// Serves a command for the list.
    pub(crate) fn serve_list(&mut self, wall_ms: u64, mut request: Request) -> Verdict {
        let Some(op) = self.process.as_ref().and_then(|process| process.replica.next_op()) else {
            return Verdict::Answer(Reply::Refused { leader: self.known_leader() });
        };
        let Evaluated { writes, answer, saw } = evaluate(&self.disk.live.tree, &request.asks, request.id);
        let saw = self.rests(&saw);
        request.answer = answer;
        let input = match writes {
            None => Input::Read { token: Token(0), depends_on: saw },
            Some(writes) => {
                let all = with_record(&writes, request.id);
                request.asks = Asks::Write { writes, expected: None };
                let (digest, keys) = (all.digest(op), all.keys());
                Input::Propose(Proposal { token: Token(0), time: wall_ms, digest, keys, reads: saw })
            }
        };
        self.keep(input, request)
    }
}

impl World {
    /// Returns the history of the list, followed by pops of the elements that remain at the end of the run.
    pub(crate) fn list_history(&self) -> Vec<Step> {
        let mut history = self.clients.list.clone();
        let leader = self.nodes.iter().max_by_key(|node| node.leads());
        if let Some(tree) = leader.map(|node| &node.disk.live.tree) {
            let Ends { first, next, .. } = Ends::of(tree);
            let left = (first..next).map(|at| tree.newest(ELEMENTS + at, OpId::MAX).1);
            let steps = left.chain([None]).zip(self.now + 1..);
            history.extend(steps.map(|(value, at)| Step {
                call: at,
                end: at,
                taken: QueueResult::Popped(value),
            }));
        }
        history
    }
}
