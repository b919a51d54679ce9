//! Request handling in a simulated node. The node evaluates a request on its tree, and the replication state
//! machine decides when the reply may be sent.

use kvorum_sync::{Input, KeyState, Moment, OpId, Outcome, Proposal, ReadScope, ShortList, StoreId, Token};

use crate::client::{Asks, Reply, Request, shown, with_record};
use crate::node::{Node, Payload};
use crate::plan::Mode;
use crate::tree::{Key, WriteSet, hash_of};

/// The next step for a request: reply immediately, or pass an input to the replication state machine.
pub(crate) enum Verdict {
    Answer(Reply),
    Feed(Input, Payload),
}

impl Node {
    /// Evaluates a request, and registers it under a new token if its reply must wait for the replication
    /// state machine. `wall_ms` is the reading of the node's wall clock.
    pub(crate) fn serve(&mut self, now: u64, wall_ms: u64, mut request: Request) -> Verdict {
        let moment = self.clock(now);
        let refused = Verdict::Answer(Reply::Refused { leader: self.known_leader() });
        if self.process.is_none() {
            return refused;
        }
        let (verdict, answer) = match &request.asks {
            Asks::Push(_) | Asks::Pop => return self.serve_list(wall_ms, request),
            Asks::Read(Mode::Leader) => {
                let (input, answer) = self.leader_read(request.key);
                if let Some(answer) = answer.filter(|_| self.is_confirmed(&request, &input)) {
                    return Verdict::Answer(answer);
                }
                (input, answer)
            }
            Asks::Read(Mode::Stale) => return self.stale_read(moment, request.key),
            Asks::Read(mode) => {
                let what = ReadScope::Keys(ShortList::one(hash_of(request.key)));
                (Input::FollowerRead { token: Token(0), what, labelled: *mode == Mode::Labelled }, None)
            }
            Asks::Write { writes, expected } => match self.write(wall_ms, &request, writes, *expected) {
                Some(fed) => fed,
                None => return refused,
            },
        };
        request.answer = answer;
        self.keep(verdict, request)
    }

    pub(crate) fn known_leader(&self) -> Option<StoreId> {
        self.process.as_ref().and_then(|process| process.replica.leader())
    }

    /// Assigns a new token to `input`, and stores the client's request under that token until the replication
    /// core completes it.
    pub(crate) fn keep(&mut self, mut input: Input, request: Request) -> Verdict {
        let Some(process) = &mut self.process else {
            return Verdict::Answer(Reply::Refused { leader: None });
        };
        process.tokens += 1;
        let own = Token(process.tokens);
        let mut payload = Payload::None;
        match &mut input {
            Input::Read { token, .. } | Input::FollowerRead { token, .. } => *token = own,
            Input::Propose(proposal) => {
                proposal.token = own;
                if let Asks::Write { writes, .. } = &request.asks {
                    payload = Payload::Values(with_record(writes, request.id));
                }
            }
            _ => {}
        }
        process.requests.insert(own, request);
        Verdict::Feed(input, payload)
    }

    fn pending(&self, version: u64) -> Option<OpId> {
        let visible = self.process.as_ref().map_or(OpId::MAX, |process| process.visible);
        (version > visible.version()).then(|| OpId::from_version(version))
    }

    pub(crate) fn rests(&self, versions: &[u64]) -> ShortList<OpId> {
        let pending: Vec<OpId> = versions.iter().filter_map(|version| self.pending(*version)).collect();
        ShortList::of(&pending)
    }

    fn leader_read(&self, key: Key) -> (Input, Option<Reply>) {
        let (version, value) = self.disk.live.tree.newest(key, OpId::MAX);
        let depends_on = self.rests(&[version]);
        let answer = Reply::Saw { value, version: shown(version, value) };
        (Input::Read { token: Token(0), depends_on }, Some(answer))
    }

    /// Returns whether a read needs no quorum round, because the follower that forwarded it has confirmed
    /// this node's leadership.
    fn is_confirmed(&self, request: &Request, input: &Input) -> bool {
        let (Some(process), Some(word), Input::Read { depends_on, .. }) =
            (&self.process, request.confirmation, input)
        else {
            return false;
        };
        process.replica.is_confirmed(word, depends_on.as_slice())
    }

    fn stale_read(&self, now: Moment, key: Key) -> Verdict {
        let view = self.process.as_ref().and_then(|process| process.replica.stale_view(now));
        match view {
            Some((at, Some(age))) => {
                let (version, value) = self.disk.live.tree.newest(key, at);
                Verdict::Answer(Reply::Stale { value, version, age })
            }
            _ => Verdict::Answer(Reply::Refused { leader: None }),
        }
    }

    fn write(
        &self,
        wall_ms: u64,
        request: &Request,
        writes: &WriteSet,
        expected: Option<u64>,
    ) -> Option<(Input, Option<Reply>)> {
        let process = self.process.as_ref()?;
        let op = process.replica.next_op()?;
        let tree = &self.disk.live.tree;
        if let Some(id) = request.id {
            let (version, record) = tree.newest(id, OpId::MAX);
            if record.is_some() {
                let depends_on = self.rests(&[version]);
                return Some((Input::Read { token: Token(0), depends_on }, Some(Reply::Done { version })));
            }
        }
        let (version, value) = tree.newest(request.key, OpId::MAX);
        if expected.is_some_and(|expected| expected != shown(version, value)) {
            let depends_on = self.rests(&[version]);
            let answer = Reply::Conflict { version: shown(version, value) };
            return Some((Input::Read { token: Token(0), depends_on }, Some(answer)));
        }
        let reads = if expected.is_some() { self.rests(&[version]) } else { ShortList::empty() };
        let writes = with_record(writes, request.id);
        let digest = writes.digest(op);
        Some((
            Input::Propose(Proposal { token: Token(0), time: wall_ms, digest, keys: writes.keys(), reads }),
            None,
        ))
    }

    /// Returns the reply to a follower read, or `None` if the leader must serve it.
    pub(crate) fn read_here(&self, key: Key, mode: Mode, at: OpId, state: KeyState) -> Option<Reply> {
        let tree = &self.disk.live.tree;
        if mode == Mode::Labelled && state.pending != OpId::ZERO {
            return Some(Reply::Labelled);
        }
        if state.committed == OpId::ZERO {
            let (version, value) = tree.newest(key, at);
            return Some(Reply::Saw { value, version: shown(version, value) });
        }
        // The leader tracks writes by key hash, so the committed item that it reported may have written
        // another key. The version found then differs, and the read must go to the leader.
        let (version, value) = tree.newest(key, state.committed);
        (version == state.committed.version()).then_some(Reply::Saw { value, version: shown(version, value) })
    }

    /// Removes the request that is waiting for the outcome of the log item `op`, and returns it with its
    /// reply.
    pub(crate) fn settled(&mut self, op: OpId, outcome: Outcome) -> Option<(Request, Reply)> {
        let process = self.process.as_mut()?;
        let token = process.by_op.remove(&op)?;
        let request = process.requests.remove(&token)?;
        let reply = match outcome {
            Outcome::Kept => request.answer.unwrap_or(Reply::Done { version: op.version() }),
            Outcome::Cancelled => Reply::Refused { leader: None },
            Outcome::Unknown => Reply::Unknown,
        };
        Some((request, reply))
    }
}
