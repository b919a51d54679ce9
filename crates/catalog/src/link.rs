//! The part of a namespace's settings that connects it with its standbys or its source. Each step of a switch or a
//! promotion is one change of it, so any node can continue after a crash.

use crate::users::Text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name of the namespace whose link [covers the cluster](Link::covers_cluster).
pub const CLUSTER_LINK_NAME: &str = "_cluster";

/// The history that a namespace gets for its standby if it has none, in milliseconds.
pub const HISTORY_MS_DEFAULT: u64 = 3_600_000;

/// A state of a namespace in some cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// Identifies the cluster and the namespace.
    pub origin: u64,
    /// The origin of the first namespace with this name. It is kept when a copy replaces the namespace.
    pub lineage: u64,
    /// The namespace's [`Link::recoveries`] at that time.
    pub recoveries: u64,
    /// A lower bound of the namespace's [`Link::revision`].
    pub revision: u64,
    /// The stamp in its history.
    pub stamp: u64,
    /// The stamp of its last change, if that is known. A namespace whose disks were rolled back lacks that change.
    pub last_change: Option<u64>,
}

/// Two states with the same data: one of this namespace, and one of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The state of this namespace.
    pub own: Point,
    /// The state of the other namespace.
    pub other: Point,
    /// The term of the promotion at which their histories diverged.
    pub term: u64,
}

/// What a namespace does. Other namespaces are named by URLs, or within the cluster by their names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the documentation of each variant covers its fields")]
pub enum Role {
    /// Accepts writes.
    #[default]
    Primary,
    /// Follows `source`.
    Standby { source: String },
    /// Waits for a copy of `source` to replace it, which must descend from the state `seen`. Meanwhile it serves reads only
    /// if it `has_state`.
    Copying { source: String, seen: Point, has_state: bool },
    /// Replaces the members of a cluster by their complete copies, one by one, and serves nothing meanwhile. If a copy has
    /// been lost, the next must descend from the state `seen`.
    Installing { source: String, seen: Point },
    /// Is the unfinished copy for the namespace with the id `of`, and serves nothing.
    Copy { of: u16 },
    /// Has begun a switch. New writes wait, so that few are in flight when they stop.
    Pausing { to: String, successor: u64 },
    /// Has stopped its writes, so that the standby `to`, whose origin is `successor`, can take over.
    HandingOver { to: String, successor: u64 },
    /// Has stopped following, and is about to become a primary.
    Promoting,
    /// Has taken the name of its source, and waits until the source can no longer serve reads. A new namespace of a
    /// linked cluster also begins in this role, because its history must start before its first write.
    Replacing,
    /// Was a primary until it learned that `by` has been promoted.
    Superseded { by: String, fork: Fork },
    /// Undoes its changes after `fork` in order to follow `source`, and serves nothing.
    Rewinding { source: String, fork: Fork },
}

/// The role of a namespace, and what it knows about the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Counts the changes. A link replaces only one with a lower revision, so of two concurrent changes one wins.
    pub revision: u64,
    /// The current role.
    pub role: Role,
    /// Rises with each promotion. Of two primaries, the one with the lower term stops its writes.
    pub term: u64,
    /// The namespaces that may be promoted in place of this one, and which it therefore watches, with their lineages.
    pub standbys: BTreeMap<String, u64>,
    /// Where this namespace last took over from its source.
    pub fork: Option<Fork>,
    /// Counts the disaster recoveries, each of which may have removed changes from the history.
    pub recoveries: u64,
    /// Counts the recoveries that have made the cursors of clients invalid, as all do from cluster version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor_resets: Option<u32>,
    /// The id of the first of the namespaces whose name and clients this one has taken over. It is not stored as a
    /// [lineage](Point::lineage), because a restored backup must get another one.
    pub first_id: Option<u16>,
    /// Whether this is the link of the whole cluster. Its role then also restricts all other namespaces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub covers_cluster: bool,
    /// The user who has linked this cluster, and whom the users of a source never replace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub administrator: Option<Text>,
}

/// What clients may do with a namespace, in the order of increasing restriction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// They may read and write.
    Full,
    /// They may read and write, but new writes wait.
    Pausing,
    /// They may read, and their writes wait until a switch has ended.
    Switching,
    /// They may read.
    ReadOnly,
    /// The data is incomplete.
    Loading,
}

impl Point {
    /// Returns whether both states belong to one history.
    pub fn has_history_of(self, other: Point) -> bool {
        (self.origin, self.recoveries) == (other.origin, other.recoveries)
    }
}

impl Fork {
    /// Returns the fork as the other namespace sees it.
    #[must_use]
    pub fn reversed(self) -> Fork {
        Fork { own: self.other, other: self.own, ..self }
    }
}

impl Role {
    /// Returns the role as users see it.
    pub fn name(&self) -> &'static str {
        match self {
            Role::Primary => "primary",
            Role::Standby { .. } => "standby",
            Role::Copying { .. } | Role::Installing { .. } => "copying",
            Role::Copy { .. } => "copy",
            Role::Pausing { .. } | Role::HandingOver { .. } => "handing-over",
            Role::Promoting | Role::Replacing => "promoting",
            Role::Superseded { .. } => "superseded",
            Role::Rewinding { .. } => "rewinding",
        }
    }

    /// Returns the namespace that this one follows, or is going to follow.
    pub fn source(&self) -> Option<&str> {
        match self {
            Role::Standby { source }
            | Role::Copying { source, .. }
            | Role::Installing { source, .. }
            | Role::HandingOver { to: source, .. }
            | Role::Superseded { by: source, .. }
            | Role::Rewinding { source, .. } => Some(source),
            Role::Primary | Role::Copy { .. } | Role::Pausing { .. } | Role::Promoting | Role::Replacing => {
                None
            }
        }
    }

    /// Returns whether the namespace is the primary, or takes part in a switch. Otherwise another one is the primary.
    pub fn is_primary_or_switching(&self) -> bool {
        self.access() <= Access::Switching
    }

    /// Returns what clients may do in this role.
    pub fn access(&self) -> Access {
        match self {
            Role::Primary => Access::Full,
            Role::HandingOver { .. } | Role::Promoting | Role::Replacing => Access::Switching,
            Role::Pausing { .. } => Access::Pausing,
            Role::Standby { .. } | Role::Superseded { .. } | Role::Copying { has_state: true, .. } => {
                Access::ReadOnly
            }
            Role::Copying { .. } | Role::Installing { .. } | Role::Copy { .. } | Role::Rewinding { .. } => {
                Access::Loading
            }
        }
    }
}

impl Link {
    /// Returns whether the namespace has a standby or a source.
    pub fn is_active(&self) -> bool {
        self.role != Role::Primary || !self.standbys.is_empty()
    }

    /// Returns whether the namespace with this lineage is one of the standbys.
    pub fn has_standby(&self, lineage: u64) -> bool {
        self.standbys.values().any(|known| *known == lineage)
    }

    /// Returns the next revision, with this role.
    #[must_use]
    pub fn next(&self, role: Role) -> Link {
        Link { revision: self.revision + 1, role, ..self.clone() }
    }
}

impl Access {
    /// Returns whether the writes of clients are executed.
    #[inline]
    pub fn allows_writes(self) -> bool {
        matches!(self, Access::Full | Access::Pausing)
    }

    /// Returns whether new writes should wait for the end of a switch.
    pub fn delays_writes(self) -> bool {
        matches!(self, Access::Pausing | Access::Switching)
    }
}
