//! Passes the heartbeats, calls and questions of other nodes to the parts that handle them.

use crate::heartbeat::Heartbeat;
use crate::map::NodeState;
use crate::message::{Call, Known, Question, StoreUsage, decode, decode_call, encode};
use crate::raft_message::AppendReply;
use crate::{Control, Inner, snapshot_transfer};
use bytes::Bytes;
use kvorum_catalog::tasks::Boxed;
use kvorum_sync::StoreId;

impl Control {
    /// Handles an incoming heartbeat: notes the version of the sender's map, samples its clock, and passes the
    /// heartbeat to the failure detector.
    pub fn handle_message(&self, from: StoreId, body: &[u8]) {
        match decode::<Heartbeat>(body) {
            Ok(heartbeat) => {
                let now = self.0.now();
                self.0.note_map_version(from, heartbeat.map_version);

                // Reply at once to a sender that knows nothing of this node's clock yet.
                if let Some(clock_report) = &heartbeat.clock
                    && self.0.clocks.lock().heard(self.0.me, from, clock_report, self.0.time.boot_ms())
                {
                    self.0.heartbeat_now.notify_one();
                }

                let has_news = self.0.detector.lock().heartbeat(from, heartbeat, now);
                if has_news {
                    self.0.plan_now.notify_one();
                }
            }
            Err(error) => {
                tracing::warn!("cannot decode a heartbeat from {}: {error}", self.name(from));
            }
        }
    }

    /// Handles a control plane RPC, such as a Raft append or vote, from another node of the cluster. Returns
    /// the encoded reply.
    pub fn handle_call<'f>(&'f self, from: StoreId, body: &'f [u8]) -> Boxed<'f, Result<Bytes, String>> {
        Box::pin(async move {
            if !self.0.accepts_calls_from(from) {
                return Err(format!("{from} is not known here yet"));
            }

            let raft = &self.0.raft;
            let call = decode_call(body)?;
            // This marks the node as diverged, and refuses the call, if the caller contradicts a committed entry.
            self.0.check_history(&call)?;

            match call {
                Call::Append(append) => {
                    let reply = raft.append_entries(append.into_request()).await;
                    encode(&AppendReply::new(&reply.map_err(|error| error.to_string())?))
                }
                Call::Vote(candidacy) => {
                    encode(&raft.vote(candidacy.into_request()).await.map_err(|error| error.to_string())?)
                }
                Call::PreVote(candidacy) => {
                    encode(&raft.pre_vote(candidacy.into_request()).await.map_err(|error| error.to_string())?)
                }
                Call::TransferLeader(request) => {
                    encode(&raft.handle_transfer_leader(request).await.map_err(|error| error.to_string())?)
                }
                Call::Snapshot(chunk) => {
                    encode(&snapshot_transfer::receive(raft, &self.0.incoming_snapshot, chunk).await?)
                }
                Call::Propose(proposal) => encode(&self.0.propose_here(&proposal).await),
                Call::Relay(proposal) => encode(&self.0.propose_at(self.0.leader(), &proposal).await),
                Call::Map => encode(&*self.0.map()),
                Call::CurrentMap { known, may_relay } => {
                    encode(&self.0.current_map_for(known, may_relay).await?.as_deref())
                }
                Call::CommittedUpTo(index) => encode(&self.0.log.committed_up_to(index)),
                Call::LastEntry => encode(&self.0.last_entry()),
                Call::TakeOver { term, newest, survivors } => {
                    encode(&self.0.take_over(term, newest, survivors.as_ref()).await?)
                }
            }
        })
    }

    /// Handles a request, such as one to join, from a node that may not be a member of the cluster. Returns
    /// the encoded reply.
    pub fn handle_question<'f>(&'f self, body: &'f [u8]) -> Boxed<'f, Result<Bytes, String>> {
        Box::pin(async move {
            match decode(body)? {
                // The reply lists the reasons against replacing the node's store, and is empty if there are none.
                Question::MayReplace { name } => {
                    let store = self.map().named(&name).filter(|store| *store != self.0.me);
                    match store {
                        Some(store) => encode(&self.confirmed(|| self.obstacles_to_replacing(store)).await),
                        None => encode(&[format!("the cluster has no other node `{name}`")]),
                    }
                }
                Question::Claim(claim) => {
                    self.0.receive_claim(claim);
                    encode(&())
                }
                Question::Hello => encode(&self.0.introduce()),
                Question::Join { store, info, cluster, replaces } => {
                    encode(&self.0.welcome(store, info, cluster, replaces).await)
                }
                Question::Known { store, cluster } => {
                    let map = self.0.map();
                    let is_ours = map.is_founded() && map.cluster == cluster;
                    encode(&if is_ours { self.0.known(store, &map) } else { Known::Unknown })
                }
                Question::InUse { store, cluster, lives, committed } => {
                    let map = self.0.map();
                    let unknown = StoreUsage::unknown(self.0.me);
                    let is_ours = map.is_founded() && map.cluster == cluster;
                    encode(&if is_ours { self.0.usage(store, &lives, committed, &map) } else { unknown })
                }
            }
        })
    }
}

impl Inner {
    /// Returns whether calls from `from` are accepted. Accepted callers are the nodes in the map, nodes that
    /// this one met while it joined, and a node with a newer map, which may have joined while this one was
    /// down.
    pub(crate) fn accepts_calls_from(&self, from: StoreId) -> bool {
        let map = self.map();
        let is_member_or_ahead = match map.nodes.get(&from) {
            Some(row) => row.state != NodeState::Left,
            None => self.ahead.borrow().is_some_and(|(store, _)| store == from),
        };

        is_member_or_ahead || self.arrival.lock().knows(from) || self.raft_nodes().contains(&from)
    }
}
