//! Request handling in a simulated node. Like the real node, it evaluates a request on the replica's tree,
//! and the replica decides when the reply may be sent.

use kvorum_engine::{Attributes, Batch, Durability, PurgeKeys, View};
use kvorum_replica::{Done, Draft, Outbox, PURGE_KEYS, ReplicaInput, ReplicaRole, WriteSet, key_hash};
use kvorum_sync::{Epoch, KeyState, OpId, ReadScope, ShortList, Token};

use super::node::RunningNode;
use super::{Event, World};
use crate::client::{Asks, ClientEvent, Reply, Request, shown, with_record};
use crate::plan::Mode;
use crate::times::Evaluated;
use crate::tree::{Key, Value, WriteSet as Puts};

pub(super) fn name(key: Key) -> Vec<u8> {
    format!("key:{key}").into_bytes()
}

/// Returns the offset within the group of the shard that holds `key`.
fn shard_of(up: &RunningNode, key: Key) -> u16 {
    (key % Key::from(up.member.group().shards.count)) as u16
}

/// Returns the tree key of the element that belongs to `value`, or of the key's purge marker if `value` is
/// `None`. If the plan uses purges, each value is stored like a large collection: it has one element under a
/// separate tree key, and the next write of `key` purges that element with a marker.
fn collection_key(kind: u8, key: Key, value: Value) -> Vec<u8> {
    let incarnation = value.map(u64::to_be_bytes);
    [&[kind][..], &key.to_be_bytes(), incarnation.as_ref().map_or(&[], |bytes| bytes)].concat()
}

/// The value that a read returns if the element that belongs to the stored value is missing. No client writes
/// it, so the checkers reject it.
const LOST_ELEMENT: u64 = u64::MAX;

/// Returns the version and value of `key` as of `at` in the tree of its shard, or `None` if the store cannot
/// be read.
pub(super) fn look(up: &RunningNode, key: Key, at: OpId) -> Option<(u64, Value)> {
    let tree = up.member.trees().get(shard_of(up, key))?;
    let get = |key: &[u8]| tree.get(key, &View::at(at.version())).ok();
    let Some(found) = get(&name(key))? else { return Some((0, None)) };
    let bytes: Option<[u8; 8]> = found.value.as_ref().try_into().ok();
    let value = bytes.map(u64::from_le_bytes).filter(|_| found.is_value());
    let is_whole = !up.purges
        || value.is_none()
        || get(&collection_key(PURGE_KEYS.covered, key, value))?.is_some_and(|element| element.is_value());
    Some((found.version, if is_whole { value } else { Some(LOST_ELEMENT) }))
}

fn put(writes: &mut WriteSet, key: Key, value: Value, purges: bool) {
    let plain = Attributes::default();
    match value {
        Some(number) => writes.put(&name(key), &number.to_le_bytes(), plain),
        None => writes.delete(&name(key), plain),
    }
    if purges {
        writes.put(&collection_key(PURGE_KEYS.marker, key, None), &PurgeKeys::value(1, None), plain);
    }
    if purges && value.is_some() {
        writes.put(&collection_key(PURGE_KEYS.covered, key, value), b"", plain);
    }
}

/// Encodes the part of `puts` that belongs to the first `shards` shards of the group.
fn write_set(up: &RunningNode, puts: &Puts, shards: u16) -> WriteSet {
    let mut writes = WriteSet::new();
    if puts.clear {
        (0..shards).for_each(|shard| writes.in_shard(shard).clear());
    }
    for &(key, value) in puts.puts.iter().filter(|(key, _)| shard_of(up, *key) < shards) {
        put(writes.in_shard(shard_of(up, key)), key, value, up.purges);
    }
    writes
}

impl World {
    pub(super) fn leads(&self, node: usize) -> Option<Epoch> {
        match self.nodes[node].up.as_ref()?.member.role() {
            ReplicaRole::Leading { epoch } => Some(epoch),
            _ => None,
        }
    }

    pub(super) fn answer(&mut self, request: &Request, reply: Reply) {
        let delay = self.dice.range(50, 1_000);
        self.after(delay, Event::Answers { client: request.client, attempt: request.attempt, reply });
    }

    /// Handles a client's request.
    pub(super) fn asks(&mut self, node: usize, request: Request) {
        let Some(up) = &mut self.nodes[node].up else {
            self.answer(&request, Reply::Refused { leader: None });
            return;
        };
        up.tokens += 1;
        let token = Token(up.tokens);
        let refused = Reply::Refused { leader: up.member.leader() };
        match request.asks.clone() {
            Asks::Read(Mode::Stale) => {
                let reply = self.stale(node, request.key).unwrap_or(refused);
                self.answer(&request, reply);
            }
            Asks::Read(mode @ (Mode::Follower | Mode::Labelled)) => {
                let what = ReadScope::Keys(ShortList::one(key_hash(&name(request.key))));
                up.requests.insert(token, request);
                self.step(node, ReplicaInput::FollowerRead { token, what, labelled: mode == Mode::Labelled });
            }
            // Refuse list operations: the simulation of whole replicas never generates them.
            Asks::Push(_) | Asks::Pop => self.answer(&request, refused),
            _ if !up.member.leads() => {
                if !self.forward_to_leader(node, &request) {
                    self.answer(&request, refused);
                }
            }
            Asks::Read(Mode::Leader) => self.read(node, token, request),
            Asks::Write { writes, expected } => self.write(node, token, request, &writes, expected),
        }
    }

    /// Forwards a read from a follower to the leader, with the follower's confirmation. Returns whether it
    /// was forwarded.
    fn forward_to_leader(&mut self, node: usize, request: &Request) -> bool {
        let Some(up) = self.nodes[node].up.as_ref().filter(|_| request.may_be_forwarded()) else {
            return false;
        };
        let confirmation = up.member.confirmation();
        let leader = up.member.leader().filter(|_| confirmation.is_some());
        let Some(to) = leader.and_then(|leader| self.index_of(leader)).filter(|to| *to != node) else {
            return false;
        };
        let request = Request { confirmation, ..request.clone() };
        let delay = Request::delay(&mut self.dice);
        self.after(delay, Event::Client(ClientEvent::Asks { node: to, request }));
        true
    }

    fn stale(&mut self, node: usize, key: Key) -> Option<Reply> {
        let now = self.moment(node);
        let up = self.nodes[node].up.as_mut()?;
        let (at, age) = up.member.stale_view(now)?;
        let reply = age.and_then(|age| {
            let (version, value) = look(up, key, at)?;
            Some(Reply::Stale { value, version, age })
        });
        let mut out = Outbox::default();
        up.member.refresh_age(now, &mut out);
        self.execute(node, out);
        reply
    }

    /// Returns the pending items that a reply depends on if it observed `version`.
    fn rests(up: &RunningNode, version: u64) -> Vec<OpId> {
        let seen = Some(version).filter(|version| *version > 0 && up.member.is_pending(*version));
        seen.map(OpId::from_version).into_iter().chain(up.member.pending_clear()).collect()
    }

    fn read(&mut self, node: usize, token: Token, request: Request) {
        let Some(up) = &self.nodes[node].up else { return };
        let Some((version, value)) = look(up, request.key, OpId::MAX) else {
            self.answer(&request, Reply::Refused { leader: None });
            return;
        };
        let rests = Self::rests(up, version);
        let reply = Reply::Saw { value, version: shown(version, value) };
        if request.confirmation.is_some_and(|word| up.member.is_confirmed(word, &rests)) {
            self.answer(&request, reply);
            return;
        }
        self.wait(node, token, (request, reply), &rests);
    }

    /// Holds a reply that wrote nothing until the replica confirms that it is still the leader and the items
    /// that the reply observed are committed.
    fn wait(&mut self, node: usize, token: Token, (mut request, reply): (Request, Reply), rests: &[OpId]) {
        if !self.driver_rules.waits_for_reads {
            self.answer(&request, reply);
            return;
        }
        let now = self.moment(node);
        let Some(up) = &mut self.nodes[node].up else { return };
        request.answer = Some(reply);
        up.requests.insert(token, request);
        let mut out = Outbox::default();
        up.member.read(now, token, rests, &mut out);
        self.execute(node, out);
    }

    fn write(&mut self, node: usize, token: Token, request: Request, puts: &Puts, expected: Option<u64>) {
        let Some(up) = &self.nodes[node].up else { return };
        if let Some(id) = request.id {
            let (version, record) = look(up, id, OpId::MAX).unwrap_or_default();
            if record.is_some() {
                let rests = Self::rests(up, version);
                self.wait(node, token, (request, Reply::Done { version }), &rests);
                return;
            }
        }
        let mut reads = ShortList::empty();
        if let Some(expected) = expected {
            let (version, value) = look(up, request.key, OpId::MAX).unwrap_or_default();
            let rests = Self::rests(up, version);
            if expected != shown(version, value) {
                let reply = Reply::Conflict { version: shown(version, value) };
                self.wait(node, token, (request, reply), &rests);
                return;
            }
            reads = ShortList::of(&rests);
        }
        let puts = with_record(puts, request.id);
        self.propose(node, token, request, puts, reads);
    }

    fn propose(
        &mut self,
        node: usize,
        token: Token,
        mut request: Request,
        puts: Puts,
        reads: ShortList<OpId>,
    ) {
        let (now, wall_ms) = (self.moment(node), self.wall_ms(node));
        let tells = self.driver_rules.reports_lost_batch;
        let Some(up) = &mut self.nodes[node].up else { return };
        let refused = Reply::Refused { leader: up.member.leader() };
        if up.store.admission().is_err() {
            self.answer(&request, refused);
            return;
        }
        let time_ms = up.member.time_ms(wall_ms);
        let (mut batch, mut out) = (Batch::new(), Outbox::default());
        let shards = if self.driver_rules.writes_all_shards { self.plan.shards } else { 1 };
        let writes = write_set(up, &puts, shards);
        let draft = Draft { token: Some(token), wall_ms, writes, reads, ..Draft::default() };
        match up.member.propose(now, draft, &mut batch, &mut out) {
            Err(_) => {
                self.answer(&request, refused);
                self.execute(node, out);
                return;
            }
            Ok(op) => {
                let wrong = self.times.proposed(op, Evaluated { time: time_ms, wall: wall_ms });
                self.failure = self.failure.take().or(wrong);
                self.proposed.insert(op, puts);
                request.answer = Some(Reply::Done { version: op.version() });
                up.requests.insert(token, request);
            }
        }
        match up.store.write_admitted(&batch, Durability::Synced) {
            Ok(commit) => up.member.stored(commit.sequence(), &mut out),
            Err(error) if tells => up.member.lost(error, &mut out),
            Err(_) => up.member.stored(up.store.visible(), &mut out),
        }
        self.execute(node, out);
    }

    /// Sends the reply for a request that the replica has completed.
    pub(super) fn done(&mut self, node: usize, token: Token, done: Done) {
        self.trace.note(self.now, &format!("{token:?} {done:?}"));
        let Some(up) = &mut self.nodes[node].up else { return };
        let leader = up.member.leader();
        let Some(request) = up.requests.remove(&token) else { return };
        let refused = Reply::Refused { leader };
        let reply = match done {
            Done::Unknown => Reply::Unknown,
            Done::Committed | Done::ReadReady => request.answer.unwrap_or(refused),
            Done::ReadHere { applied, keys } => {
                let state = keys.as_slice().first().copied().unwrap_or_default();
                let labelled = matches!(request.asks, Asks::Read(Mode::Labelled));
                let Some(up) = &self.nodes[node].up else { return };
                let named = self.driver_rules.reads_named_view;
                let state = if named { state } else { KeyState { committed: OpId::ZERO, ..state } };
                read_here(up, request.key, labelled, applied, state).unwrap_or(refused)
            }
            Done::Cancelled | Done::Again | Done::Refused(_) | Done::Held(_) | Done::AtLeader(_) => refused,
        };
        if let Reply::Done { version } = reply {
            self.commits += 1;
            self.committed(OpId::from_version(version));
        }
        self.answer(&request, reply);
    }
}

/// Returns the reply to a follower read, or `None` if it cannot be served locally.
fn read_here(up: &RunningNode, key: Key, labelled: bool, at: OpId, state: KeyState) -> Option<Reply> {
    if labelled && state.pending != OpId::ZERO {
        return Some(Reply::Labelled);
    }
    let view = if state.committed == OpId::ZERO { at } else { state.committed };
    let (version, value) = look(up, key, view)?;
    let known = state.committed == OpId::ZERO || version == state.committed.version();
    known.then_some(Reply::Saw { value, version: shown(version, value) })
}
