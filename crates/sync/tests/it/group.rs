//! A small group of replicas whose network and disks a test controls explicitly. Messages arrive in order and
//! none is lost unless the test arranges it. The simulator (`kvorum-sim`) covers the other schedules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_sync::{
    After, Config, Digest, Durable, Effect, Effects, Epoch, Input, Item, KeyHash, Keys, Membership, Message,
    Moment, OpId, Outcome, Proposal, Record, RecordId, Replica, ReplicaState, RoleName, Rule, ShortList,
    StoreId, Token, TransferId, Want,
};

pub(crate) fn epoch(number: u32) -> Epoch {
    Epoch::new(number).unwrap()
}

pub(crate) fn op(epoch_number: u32, serial: u64) -> OpId {
    OpId::new(epoch(epoch_number), serial)
}

pub(crate) fn store(number: u64) -> StoreId {
    StoreId(number)
}

pub(crate) fn item(op: OpId, reads: &[OpId]) -> Item {
    Item {
        op,
        keys: Keys::Of(ShortList::one(KeyHash(op.serial()))),
        reads: ShortList::of(reads),
        ..Item::default()
    }
}

/// Returns settings without delays, so that every tick resends everything outstanding.
pub(crate) fn config() -> Config {
    Config {
        gather_grace_micros: 0,
        resend_micros: 1,
        commit_index_micros: 0,
        settled_micros: 0,
        applied_micros: 0,
        ask_micros: 1,
        ..Config::default()
    }
}

pub(crate) fn without(rule: Rule) -> Config {
    let mut config = config();
    config.mutations = config.mutations.without(rule);
    config
}

/// A member's replica, driver state and disk.
pub(crate) struct Member {
    pub(crate) replica: Option<Replica>,
    config: Config,
    nonce: u64,
    /// The state that survives a crash.
    pub(crate) durable: Durable,
    queue: VecDeque<(RecordId, Record)>,
    waiting: Vec<(RecordId, StoreId, Message)>,
    /// Whether records become durable immediately.
    pub(crate) syncs: bool,
    /// The versions whose values are durable in the tree.
    pub(crate) tree: BTreeSet<OpId>,
    /// The versions that each received piece of a data transfer carries, by transfer id and piece number.
    pieces: BTreeMap<(TransferId, u64), Vec<OpId>>,
    pub(crate) committed: BTreeSet<OpId>,
    pub(crate) settled: BTreeMap<OpId, Outcome>,
    /// The effects that this driver does not handle itself, kept for the test to inspect.
    pub(crate) reported: Vec<Effect>,
}

pub(crate) struct Group {
    pub(crate) members: BTreeMap<StoreId, Member>,
    pub(crate) network: VecDeque<(StoreId, StoreId, Message)>,
    /// The (sender, recipient) pairs whose messages are lost.
    pub(crate) cut: BTreeSet<(StoreId, StoreId)>,
    pub(crate) now: Moment,
    effects: Effects,
}

impl Group {
    pub(crate) fn with(members: u64, config: &Config) -> Group {
        let mut group = Group {
            members: BTreeMap::new(),
            network: VecDeque::new(),
            cut: BTreeSet::new(),
            now: Moment(1_000_000),
            effects: Effects::new(),
        };
        for number in 1..=members {
            group.add(number, config, Durable::default());
        }
        group
    }

    pub(crate) fn add(&mut self, number: u64, config: &Config, durable: Durable) {
        let tree = durable.tail.keys().copied().collect();
        let member = Member {
            replica: None,
            config: config.clone(),
            nonce: 0,
            durable,
            queue: VecDeque::new(),
            waiting: Vec::new(),
            syncs: true,
            tree,
            pieces: BTreeMap::new(),
            committed: BTreeSet::new(),
            settled: BTreeMap::new(),
            reported: Vec::new(),
        };
        self.members.insert(store(number), member);
        self.start(number);
    }

    pub(crate) fn member(&mut self, number: u64) -> &mut Member {
        self.members.get_mut(&store(number)).unwrap()
    }

    pub(crate) fn replica(&self, number: u64) -> &Replica {
        self.members[&store(number)].replica.as_ref().unwrap()
    }

    /// Starts a member from its durable state.
    pub(crate) fn start(&mut self, number: u64) {
        self.start_intact(number, true);
    }

    pub(crate) fn start_intact(&mut self, number: u64, intact: bool) {
        let id = store(number);
        let mut out = std::mem::take(&mut self.effects);
        let member = self.member(number);
        member.nonce += 1;
        let (nonce, config) = (member.nonce, member.config.clone());
        member.replica = Some(Replica::recover(id, nonce, config, &member.durable, intact, &mut out));
        self.effects = out;
        self.carry_out(id);
    }

    /// Kills a member, which loses its records that are not durable and the messages that were waiting for
    /// them.
    pub(crate) fn crash(&mut self, number: u64) {
        let member = self.member(number);
        member.replica = None;
        member.queue.clear();
        member.waiting.clear();
        let durable = &member.durable;
        member.tree.retain(|op| *op <= durable.applied.op || durable.tail.contains_key(op));
    }

    pub(crate) fn cut_off(&mut self, number: u64) {
        for other in self.members.keys().copied().filter(|other| *other != store(number)) {
            self.cut.insert((store(number), other));
            self.cut.insert((other, store(number)));
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(crate) fn input(&mut self, number: u64, input: Input) {
        let (now, id) = (self.now, store(number));
        let mut out = std::mem::take(&mut self.effects);
        if let Some(replica) = &mut self.member(number).replica {
            replica.step(now, input, &mut out);
        }
        self.effects = out;
        self.carry_out(id);
    }

    fn carry_out(&mut self, id: StoreId) {
        let mut effects = std::mem::take(&mut self.effects);
        let mut next: Vec<Input> = Vec::new();
        for effect in effects.drain() {
            let member = self.members.get_mut(&id).unwrap();
            match effect {
                Effect::Persist { id, record, .. } => member.queue.push_back((id, record)),
                Effect::Send { to, message, after: After::Now, .. } => {
                    self.network.push_back((id, to, message));
                }
                Effect::Send { to, message, after: After::Durable(record), .. } => {
                    member.waiting.push((record, to, message));
                }
                Effect::Committed { first, last } => {
                    let ops = first.version()..=last.version();
                    member.committed.extend(ops.map(OpId::from_version));
                }
                Effect::Settled { op, outcome } => {
                    member.settled.insert(op, outcome);
                }
                Effect::ReadPiece { transfer, number, want, .. } => {
                    let (items, end) = match want {
                        Want::Items(ops) => (ops, vec![]),
                        Want::Final { since, upto, doubtful } => {
                            let range = member.tree.iter().copied().filter(|op| *op > since && *op <= upto);
                            let doubtful = doubtful.into_iter().filter(|op| member.tree.contains(op));
                            (range.collect(), doubtful.collect())
                        }
                    };
                    let cursor = [].into();
                    next.push(Input::PieceRead { transfer, number, items, cursor, end: Some(end) });
                }
                Effect::Ingest { transfer, number, ceiling, .. } => {
                    let data = member.pieces.remove(&(transfer, number)).unwrap();
                    if let Some(ceiling) = ceiling {
                        member.tree.extend(data.into_iter().filter(|op| *op <= ceiling));
                    }
                    next.push(Input::Ingested { transfer, number });
                }
                reported => member.reported.push(reported),
            }
        }
        self.effects = effects;
        if self.members[&id].syncs {
            self.sync_only(id);
        }
        for input in next {
            self.input(id.0, input);
        }
    }

    /// Makes all of a member's submitted records durable.
    pub(crate) fn sync(&mut self, number: u64) {
        self.sync_only(store(number));
    }

    fn sync_only(&mut self, id: StoreId) {
        let member = self.members.get_mut(&id).unwrap();
        let Some((upto, _)) = member.queue.back() else { return };
        let upto = *upto;
        for (_, record) in std::mem::take(&mut member.queue) {
            member.durable.apply(&record);
            match &record {
                Record::Item(item) => {
                    member.tree.insert(item.op);
                }
                Record::Adopt(adoption) => {
                    member.tree.retain(|op| !adoption.retract.contains(op));
                    member.tree.extend(adoption.put.iter().map(|item| item.op));
                }
                Record::Rebuild => member.tree.clear(),
                _ => {}
            }
        }
        let (ready, waiting) =
            std::mem::take(&mut member.waiting).into_iter().partition(|(record, ..)| *record <= upto);
        member.waiting = waiting;
        let ready: Vec<(RecordId, StoreId, Message)> = ready;
        self.network.extend(ready.into_iter().map(|(_, to, message)| (id, to, message)));
        self.input(id.0, Input::Persisted { upto });
    }

    /// Delivers one message.
    pub(crate) fn deliver(&mut self) -> bool {
        let Some((from, to, message)) = self.network.pop_front() else { return false };
        if !self.cut.contains(&(from, to)) && self.members.contains_key(&to) {
            // Simulate the data that the source's driver attaches to a piece.
            if let Message::Piece(piece) = &message {
                let member = self.members.get_mut(&to).unwrap();
                member.pieces.insert((piece.transfer, piece.number), piece.items.clone());
            }
            self.input(to.0, Input::Message { from, message });
        }
        true
    }

    pub(crate) fn run(&mut self) {
        for _ in 0..100_000 {
            if !self.deliver() {
                return;
            }
        }
        panic!("the network never falls silent");
    }

    /// Runs eight rounds of ticks and message delivery, to let the group settle.
    pub(crate) fn settle(&mut self) {
        for _ in 0..8 {
            self.now = self.now.after_micros(1_000);
            for number in self.members.keys().map(|id| id.0).collect::<Vec<_>>() {
                self.input(number, Input::Tick);
            }
            self.run();
        }
    }

    pub(crate) fn nominate(&mut self, number: u64, epoch_number: u32, members: &[u64]) {
        let members: Vec<StoreId> = members.iter().copied().map(store).collect();
        self.nominate_with(number, epoch_number, &Membership::steady(&members));
    }

    pub(crate) fn nominate_with(&mut self, number: u64, epoch_number: u32, membership: &Membership) {
        let epoch = epoch(epoch_number);
        self.input(number, Input::Nominate { epoch, membership: membership.clone() });
    }

    pub(crate) fn propose(&mut self, number: u64, reads: &[OpId]) -> Option<OpId> {
        let next = self.replica(number).next_op()?;
        let proposal = Proposal {
            token: Token(next.version()),
            digest: Digest(next.version().wrapping_mul(31)),
            keys: Keys::Of(ShortList::one(KeyHash(next.serial()))),
            reads: ShortList::of(reads),
            ..Proposal::default()
        };
        self.input(number, Input::Propose(proposal));
        (self.replica(number).next_op() != Some(next)).then_some(next)
    }

    pub(crate) fn role(&self, number: u64) -> RoleName {
        self.replica(number).role()
    }

    pub(crate) fn leads(&self, number: u64) -> bool {
        self.role(number) == RoleName::Leader
    }

    pub(crate) fn reported(&mut self, number: u64) -> Vec<String> {
        std::mem::take(&mut self.member(number).reported).iter().map(ToString::to_string).collect()
    }

    /// Returns a settled group of three members in which member 1 leads epoch 1.
    pub(crate) fn led(config: &Config) -> Group {
        let mut group = Group::with(3, config);
        group.nominate(1, 1, &[1, 2, 3]);
        group.run();
        assert!(group.leads(1));
        group.settle();
        group
    }

    /// Returns the committed items that are missing from the tree of a running, complete member. Once the
    /// group has settled, there must be none.
    pub(crate) fn lost(&self) -> Vec<(StoreId, OpId)> {
        let committed: BTreeSet<OpId> =
            self.members.values().flat_map(|member| member.committed.iter().copied()).collect();
        let mut lost = Vec::new();
        for (id, member) in &self.members {
            let Some(replica) = &member.replica else { continue };
            if replica.replica_state() == ReplicaState::Complete {
                lost.extend(committed.iter().filter(|op| !member.tree.contains(op)).map(|op| (*id, *op)));
            }
        }
        lost
    }

    pub(crate) fn applied_indexes(&self) -> Vec<String> {
        let running = self.members.values().filter_map(|member| member.replica.as_ref());
        running.map(|replica| replica.applied().op.to_string()).collect()
    }
}
