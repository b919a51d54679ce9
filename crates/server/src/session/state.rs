//! The state of a connection of the Redis protocol.

use super::commands::pubsub::Subscriptions;
use super::context::FailedChange;
use super::queue::Queue;
use super::replies::Replies;
use super::rights::Login;
use super::tracking::Tracking;
use crate::base::endpoint::Endpoint;
use crate::base::protocol::Protocol;
use crate::clients::Client;
use crate::clients::mailbox::Mailbox;
use crate::clients::monitors::MonitorRegistration;
use crate::settings::ServerSettings;
use crate::shared::Shared;
use kvorum_node::{NamespaceId, Watched};
use std::sync::Arc;

/// A connection's state.
pub(crate) struct Session {
    pub(crate) shared: Arc<Shared>,
    pub(crate) client: Arc<Client>,
    pub(crate) node: kvorum_node::Session,
    pub(crate) namespace: NamespaceId,
    pub(crate) protocol: Protocol,
    pub(crate) watched: Watched,
    /// Set when the connection is to be closed after the replies so far.
    pub(crate) closing: bool,
    /// The contexts that the current pipeline has failed to change, each at most once.
    pub(super) failed_changes: Vec<FailedChange>,
    /// Whether a limit of the user has interrupted the current pipeline. The rest must not use up the user's rate.
    pub(super) is_throttled: bool,
    /// Whether the client has sent `REPLCONF rdb-only 1`, and thus is no replica.
    pub(super) wants_only_snapshot: bool,
    /// Whether the client has sent `REPLCONF backup 1`, so that `SYNC` returns a backup instead of an RDB file.
    pub(crate) wants_backup: bool,
    /// Whether the client has sent `CLIENT IMPORT-SOURCE ON`, and so may write to a namespace that is being imported.
    pub(crate) is_import_source: bool,
    /// Where the last `STANDBY READ` has ended.
    pub(super) standby_reads: kvorum_standby::ReadState,
    pub(super) queue: Option<Queue>,
    pub(super) subscriptions: Option<Box<Subscriptions>>,
    pub(super) tracking: Option<Box<Tracking>>,
    pub(super) watching: Option<MonitorRegistration>,
    pub(crate) replies: Replies,
    pub(super) login: Login,
    pub(super) settings: Arc<ServerSettings>,
    pub(super) generation: u64,
}

impl Session {
    /// The state of a new connection.
    pub(crate) fn new(shared: Arc<Shared>, client: Arc<Client>) -> Session {
        let settings = shared.settings();

        let mut node = kvorum_node::Session::new();
        node.own_shards = client.endpoint == Endpoint::RespCluster;
        node.follows_copies = true;

        let rights = shared.acl.table().rights_of_default();
        let mut session = Session {
            node,
            namespace: shared.node.current(NamespaceId::ZERO),
            protocol: Protocol::default(),
            watched: Watched::new(),
            closing: false,
            failed_changes: Vec::new(),
            is_throttled: false,
            wants_only_snapshot: false,
            wants_backup: false,
            is_import_source: false,
            standby_reads: kvorum_standby::ReadState::default(),
            queue: None,
            subscriptions: None,
            tracking: None,
            watching: None,
            replies: Replies::default(),
            login: Login::new(rights),
            settings,
            generation: 0,
            shared,
            client,
        };
        session.begin_login();
        session
    }

    /// Brings the session up to date, and returns the current settings. It reloads the user's permissions if the
    /// settings or the users have changed, and looks up the selected namespace again. Some callers need only these
    /// effects.
    pub(crate) fn settings(&mut self) -> &ServerSettings {
        if self.shared.refresh(&mut self.generation, &mut self.settings) {
            self.reload_rights();
        }

        // Look up the selected database again: it may have been recreated, with a new id, since the last
        // commands.
        self.namespace = self.shared.node.current(self.namespace);
        &self.settings
    }

    /// Returns the selected namespace, or inside `MULTI` the one that the last queued `SELECT` chooses.
    pub(super) fn namespace_of_next_command(&self) -> NamespaceId {
        self.queue.as_ref().and_then(|queue| queue.namespace).unwrap_or(self.namespace)
    }

    /// Returns whether nothing about the connection changes how its next commands are executed or answered.
    pub(crate) fn is_plain(&self) -> bool {
        self.queue.is_none()
            && !self.has_wrong_context()
            && self.watched.is_empty()
            && self.tracking.is_none()
            && !self.has_subscriptions()
            && self.replies == Replies::On
            && self.node.request_id.is_none()
            && self.node.as_of.is_none()
    }

    pub(super) fn has_subscriptions(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|subscriptions| !subscriptions.is_empty())
    }

    /// Returns whether the connection may only subscribe and unsubscribe, because in RESP2 a subscriber
    /// cannot distinguish replies from messages.
    pub(super) fn is_resp2_subscriber(&self) -> bool {
        self.protocol == Protocol::Two && self.has_subscriptions()
    }

    /// Returns the connection's queue of push messages if the client expects any: it has subscriptions, or
    /// uses `CLIENT TRACKING` or `MONITOR`.
    pub(crate) fn mailbox(&self) -> Option<&Arc<Mailbox>> {
        let expects_messages = self.has_subscriptions() || self.tracking.is_some() || self.watching.is_some();
        expects_messages.then(|| self.client.mailbox(&self.shared.memory))
    }
}
