//! Refuses the commands that the role of a namespace does not allow.

use super::table::{Namespace, Table};
use kvorum_catalog::boot_time;
use kvorum_catalog::link::{Access, CLUSTER_LINK_NAME, Link, Role};
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{Cause, CommandSpec, ErrorReply, Flags};
use std::sync::atomic::Ordering::Relaxed;

/// How long writes wait for a switch before they are refused.
const DELAY_MICROS_MAX: u64 = 5_000_000;

impl Namespace {
    /// Returns what both the namespace's own role and that of the cluster allow.
    #[inline]
    pub fn access(&self) -> Access {
        self.access.get().max(self.cluster_access.get())
    }

    /// Returns whether writes wait because this node has not confirmed the role since it started.
    pub fn is_role_unconfirmed(&self) -> bool {
        self.access.is_delayed.load(Relaxed) || self.cluster_access.is_delayed.load(Relaxed)
    }

    pub fn delays_writes(&self) -> bool {
        self.is_role_unconfirmed() || self.access().delays_writes()
    }

    /// Returns whether the cluster is not the primary, so that only its source's changes are stored.
    pub(super) fn is_in_standby_cluster(&self) -> bool {
        !self.cluster_access.get().allows_writes()
    }

    /// Returns the `READONLY` error for a write that the role of the namespace or of its cluster does not allow.
    #[cold]
    fn refusal(&self) -> ErrorReply {
        let settings = self.settings();
        let why = match settings.link().role {
            _ if settings.link().covers_cluster => "holds only the link of this cluster",
            _ if self.cluster_access.get() > Access::Switching => {
                "belongs to a cluster that is not the primary"
            }
            Role::Standby { .. } | Role::Copying { has_state: true, .. } => "is a standby",
            Role::Superseded { .. } => "has been superseded by its standby",
            Role::HandingOver { .. }
            | Role::Pausing { .. }
            | Role::Replacing
            | Role::Promoting
            | Role::Primary => "is changing its role",
            Role::Copying { .. } | Role::Installing { .. } | Role::Copy { .. } | Role::Rewinding { .. } => {
                "has no complete copy of its source yet"
            }
        };

        ErrorReply::new(format!(
            "READONLY You can't write against a read only replica. Namespace {} {why}.",
            self.name()
        ))
        .because_of(Cause::Role)
    }
}

impl Table {
    /// Returns the namespace that holds the link of the cluster, if there is one.
    pub fn cluster_link(&self) -> Option<&Namespace> {
        self.named(CLUSTER_LINK_NAME.as_bytes()).filter(|known| known.settings().link().covers_cluster)
    }

    /// Gives namespace `id` the access of `link`, unless this node has seen a later link. A link that covers the cluster
    /// applies to all namespaces, and makes its own read-only. If the link is new and delays writes, they wait for up to
    /// `DELAY_MICROS_MAX`.
    pub fn set_access(&self, id: u16, link: &Link) {
        let known = self.get(id);
        let is_new = if link.covers_cluster {
            // This namespace stores the position of replication under a user key, which a client must not overwrite.
            let read_only = Link { role: Role::Standby { source: String::new() }, ..link.clone() };
            if let Some(known) = known {
                known.access.advance(id, &read_only);
            }
            self.cluster_access.advance(id, link)
        } else {
            // The revision alone orders the links of one namespace, so no id is needed.
            known.is_some_and(|known| known.access.advance(0, link))
        };

        if is_new && link.role.access().delays_writes() {
            self.delays_until.store(boot_time::now().0 + DELAY_MICROS_MAX, Relaxed);
        }
    }

    /// Begins or ends a delay of the writes that the link of a namespace governs: those of all namespaces if it covers
    /// the cluster, and otherwise its own. Keeps count of the delayed links for `may_delay_writes`.
    pub fn set_delayed(&self, id: NamespaceId, is_delayed: bool) {
        let Some(known) = self.get(id.id()) else { return };
        let state = if known.settings().link().covers_cluster { &self.cluster_access } else { &known.access };

        let was_delayed = state.is_delayed.swap(is_delayed, Relaxed);
        match (was_delayed, is_delayed) {
            (false, true) => _ = self.delayed.fetch_add(1, Relaxed),
            (true, false) => _ = self.delayed.fetch_sub(1, Relaxed),
            _ => {}
        }
    }

    /// Returns the time after which the expired data of a namespace must be kept, in Unix milliseconds. A standby keeps
    /// whatever its source may have renewed in a change that has not arrived yet.
    pub fn discard_time(&self, id: u16, now_ms: u64) -> u64 {
        let expiry_ms = self.expiry_time(id, now_ms);
        let Some(known) = self.get(id).filter(|known| !known.access().allows_writes()) else {
            return expiry_ms;
        };

        // In a standby cluster, the namespace with the cluster's link has the source's time for all namespaces.
        let cluster = self.cluster_link().filter(|_| known.is_in_standby_cluster());
        expiry_ms.min(cluster.unwrap_or(known).source_time_ms.load(Relaxed))
    }

    /// Returns whether the writes of any namespace may have to wait: because its role is unconfirmed, or because a switch
    /// of roles between a primary and its standby has taken a step within `DELAY_MICROS_MAX`.
    #[inline]
    pub fn may_delay_writes(&self) -> bool {
        let until = self.delays_until.load(Relaxed);
        if self.delayed.load(Relaxed) > 0 {
            return true;
        }
        if until == 0 {
            return false;
        }

        // A deadline that has passed is cleared, so that later calls need not read the clock. If that fails, another
        // thread may have set a new one.
        boot_time::now().0 < until || self.delays_until.compare_exchange(until, 0, Relaxed, Relaxed).is_err()
    }

    /// Fails unless clients may write to a namespace.
    #[inline]
    pub fn check_writable(&self, id: NamespaceId) -> Result<(), ErrorReply> {
        match self.get(id.id()) {
            Some(known) if !known.access().allows_writes() => Err(known.refusal()),
            _ => Ok(()),
        }
    }

    /// Fails unless the role of a namespace allows this command. A script is judged by the commands that it calls.
    #[inline]
    pub fn check_access(&self, id: NamespaceId, spec: &CommandSpec) -> Result<(), ErrorReply> {
        let Some(known) = self.get(id.id()) else { return Ok(()) };
        match known.access() {
            Access::Full | Access::Pausing => Ok(()),
            _ if spec.flags.has(Flags::REPLICATES) || spec.runs_scripts() => Ok(()),
            _ if spec.is_write() => Err(known.refusal()),
            Access::Loading => Err(ErrorReply::new(format!(
                "LOADING namespace {} has no complete copy of its source yet",
                known.name()
            ))),
            Access::Switching | Access::ReadOnly => Ok(()),
        }
    }
}
