//! Gives the control plane a leader again after it has lost its majority.
//!
//! Raft uses a membership as soon as it is in the log. So the survivor with the newest log appends
//! one in which it is the only voter, as if a leader of a later term had sent it, and then wins the
//! next election. The other survivors are learners until that leader makes them voters again.
//!
//! A survivor may have fetched a map that no surviving log leads to, and changed its store accordingly. The
//! membership then comes with a snapshot of that map, which replaces the log.
//!
//! Several survivors may run the recovery at the same time, but only one may take over, or their logs would diverge.
//! Ties between equal logs are therefore broken by store id, and a node ignores a request to take over if its log shows
//! that the survivors can already elect a leader.

use crate::Inner;
use crate::decommission::name_of;
use crate::map::{Map, NodeInfo};
use crate::message::{Call, decode, encode};
use crate::raft::{Entry, LogId, Membership, Vote};
use crate::state_machine::{StateMachine, snapshot_of};
use kvorum_catalog::reach;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_sync::StoreId;
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Survivors without a leader keep raising their terms. The term of the forced membership entry is this much
/// higher, so that it stays ahead.
const TERMS_SKIPPED: u64 = 100;

/// The leader that the forced entry claims to come from. No store has this id.
const NO_NODE: u64 = 0;

fn has_majority(survivors: &BTreeSet<StoreId>, voters: &BTreeSet<u64>) -> bool {
    voters.iter().filter(|id| survivors.contains(&StoreId(**id))).count() > voters.len() / 2
}

fn has_majority_in_log(survivors: &BTreeSet<StoreId>, membership: &Membership) -> bool {
    membership.get_joint_config().iter().all(|voters| has_majority(survivors, voters))
}

fn has_majority_in_map(survivors: &BTreeSet<StoreId>, map: &Map) -> bool {
    has_majority(survivors, &map.voters.iter().map(|store| store.0).collect())
}

impl Inner {
    /// Returns whether the survivors cannot elect a leader: they lack a majority in some set of voters, of which a
    /// joint configuration has two, or this node has diverged and so takes no part in elections.
    pub(super) fn needs_take_over(&self, survivors: &BTreeSet<StoreId>) -> bool {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();

        // A map that was fetched from another node can have newer voters than the log.
        self.is_diverged()
            || !has_majority_in_log(survivors, membership.membership())
            || !has_majority_in_map(survivors, &self.map())
    }

    /// Makes the survivor with the newest log the only voter, and gives it the newest map of all survivors.
    pub(super) async fn take_over_by_best(&self, survivors: &BTreeSet<StoreId>) -> Result<(), String> {
        let (mut term, mut best_entry) = self.last_entry();
        let mut best_store = self.me;
        let mut newest = Map::clone(&self.map());
        for store in survivors.iter().copied().filter(|store| *store != self.me) {
            let (its_term, its_last): (u64, Option<LogId>) = self.call(store, &Call::LastEntry).await?;
            term = term.max(its_term);
            if (its_last, store) > (best_entry, best_store) {
                best_entry = its_last;
                best_store = store;
            }

            let its_map: Map = self.call(store, &Call::Map).await?;
            if its_map.version > newest.version {
                newest = its_map;
            }
        }

        // Survivors without a leader keep raising their terms, and the forced entry must stay ahead of them.
        let term = term + TERMS_SKIPPED;
        let newest = Some(Box::new(newest));
        if best_store == self.me {
            self.take_over(term, newest, Some(survivors)).await
        } else {
            let survivors = Some(survivors.clone());
            self.call(best_store, &Call::TakeOver { term, newest, survivors }).await
        }
    }

    async fn call<T: DeserializeOwned>(&self, store: StoreId, call: &Call) -> Result<T, String> {
        let answer = self.links.call(store, encode(call)?, REPLY_TIMEOUT).await.map_err(|error| {
            let name = name_of(&self.map(), store);
            format!("{name} cannot take part in the recovery; it may run an earlier release: {error}")
        })?;
        decode(&answer)
    }

    /// The current term, and the last entry of the log.
    pub(crate) fn last_entry(&self) -> (u64, Option<LogId>) {
        (self.raft.metrics().borrow_watched().current_term, self.log.last_id())
    }

    /// Makes this node the only voter, as if a leader of `term` had sent that membership. Raft uses a membership
    /// before it is committed, so this node then wins the next election. The other nodes become learners. `newest`
    /// is the newest map of all survivors, if the caller has named it. Does nothing if the `survivors` can elect a
    /// leader by now.
    pub(crate) async fn take_over(
        &self,
        term: u64,
        newest: Option<Box<Map>>,
        survivors: Option<&BTreeSet<StoreId>>,
    ) -> Result<(), String> {
        let _taking_over = self.taking_over.lock().await;

        // Ask Raft directly, because its metrics may not yet show a membership that another recovery has appended.
        let current =
            self.raft.with_raft_state(|state| state.membership_state.effective().membership().clone());
        let current = current.await.map_err(|error| error.to_string())?;
        let last = self.log.last_id();
        let newest = newest.map_or_else(|| self.map(), Arc::from);
        let leads_to_newest = self.log_leads_to(Arc::clone(&newest)).await?;

        // Another recovery may already have restored a majority. The voters in the `newest` map matter only if this
        // node's log lacks changes of that map; otherwise the membership in the log is at least as recent.
        if let Some(survivors) = survivors
            && !self.is_diverged()
            && has_majority_in_log(survivors, &current)
            && (leads_to_newest || has_majority_in_map(survivors, &newest))
        {
            return Ok(());
        }

        reach!("recover/control-plane-taken-over");
        let mut nodes: BTreeMap<u64, NodeInfo> =
            current.nodes().map(|(id, info)| (*id, info.clone())).collect();
        nodes.insert(self.me.0, self.info.clone());
        let voters = vec![BTreeSet::from([self.me.0])];
        let membership = Membership::new(voters, nodes).map_err(|error| error.to_string())?;

        let vote = Vote::new_committed(term, NO_NODE);
        let log_id = LogId::new(vote.leader_id, last.map_or(0, |last| last.index + 1));

        let is_accepted = if leads_to_newest {
            let entry = Entry { log_id, payload: EntryPayload::Membership(membership) };
            let request =
                AppendEntriesRequest { vote, prev_log_id: last, entries: vec![entry], leader_commit: None };
            let answer = self.raft.append_entries(request).await.map_err(|error| error.to_string())?;
            answer.is_ok()
        } else {
            let snapshot = snapshot_of(&newest, log_id, membership).map_err(|error| error.to_string())?;
            let answer = self.raft.install_full_snapshot(vote, snapshot).await;
            answer.map_err(|error| error.to_string())?.vote == vote
        };
        if !is_accepted {
            return Err("the log of the control plane changed meanwhile; run the recovery again".to_owned());
        }

        // This node's log is now the cluster's history, so the node may take part in elections again.
        self.set_diverged(false);
        // Without this, openraft would first wait for the lease of the leader that the entry claims to come from.
        let with_pre_vote = false;
        self.raft.trigger().elect(with_pre_vote).await.map_err(|error| error.to_string())
    }

    /// Returns whether this node's snapshot and log, with its uncommitted entries, contain all changes of `map`.
    async fn log_leads_to(&self, map: Arc<Map>) -> Result<bool, String> {
        // Read the entries first. A snapshot that is stored meanwhile then covers all entries that are missing.
        let entries = self.log.entries();
        let log_tree = Arc::clone(&self.log_tree);
        let replay = move || {
            let unwatched = watch::Sender::new(Arc::default());
            StateMachine::open(log_tree, unwatched).map(|machine| machine.reaches(&map, entries))
        };

        let replayed = spawn_blocking(replay).await.map_err(|error| error.to_string())?;
        replayed.map_err(|error| error.to_string())
    }
}
