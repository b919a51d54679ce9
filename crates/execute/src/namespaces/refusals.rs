//! Refuses the commands that the role of a namespace does not allow.

use super::table::{Namespace, Table};
use kvorum_catalog::boot_time;
use kvorum_catalog::link::{Access, Link, Role};
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{Cause, CommandSpec, ErrorReply, Flags};
use std::sync::atomic::Ordering::Relaxed;

/// How long writes wait for a switch before they are refused.
const DELAY_MICROS_MAX: u64 = 5_000_000;

impl Namespace {
    #[inline]
    pub fn access(&self) -> Access {
        self.access.get()
    }

    pub fn delays_writes(&self) -> bool {
        self.is_delayed.load(Relaxed) || self.access().delays_writes()
    }

    #[cold]
    fn refusal(&self) -> ErrorReply {
        let why = match self.settings().link().role {
            Role::Standby { .. } | Role::Copying { has_state: true, .. } => "is a standby",
            Role::Superseded { .. } => "has been superseded by its standby",
            Role::HandingOver { .. }
            | Role::Pausing { .. }
            | Role::Replacing
            | Role::Promoting
            | Role::Primary => "is changing its role",
            Role::Copying { .. } | Role::Copy { .. } | Role::Rewinding { .. } => {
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
    /// Gives namespace `id` the access of `link`, unless this node has seen a later link.
    pub fn set_access(&self, id: u16, link: &Link) {
        if self.get(id).is_some_and(|known| known.access.advance(link)) && link.role.access().delays_writes()
        {
            self.delays_until.store(boot_time::now().0 + DELAY_MICROS_MAX, Relaxed);
        }
    }

    /// Begins or ends a delay of the writes to a namespace.
    pub fn set_delayed(&self, id: NamespaceId, is_delayed: bool) {
        match self.get(id.id()).map(|known| (known.is_delayed.swap(is_delayed, Relaxed), is_delayed)) {
            Some((false, true)) => _ = self.delayed.fetch_add(1, Relaxed),
            Some((true, false)) => _ = self.delayed.fetch_sub(1, Relaxed),
            _ => {}
        }
    }

    /// Returns whether some namespace is delayed, or has recently taken a step of a switch.
    #[inline]
    pub fn may_delay_writes(&self) -> bool {
        let until = self.delays_until.load(Relaxed);
        self.delayed.load(Relaxed) > 0
            || until != 0
                && (boot_time::now().0 < until
                    || self.delays_until.compare_exchange(until, 0, Relaxed, Relaxed).is_err())
    }

    /// Fails unless clients may write to a namespace.
    #[inline]
    pub fn check_writable(&self, id: NamespaceId) -> Result<(), ErrorReply> {
        self.get(id.id())
            .filter(|known| !known.access().allows_writes())
            .map_or(Ok(()), |known| Err(known.refusal()))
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
