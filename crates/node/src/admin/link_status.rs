//! The state of a namespace that has a standby or is one.

use serde::Serialize;

/// What `STANDBY STATUS` reports.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct LinkStatus {
    /// The name of the namespace.
    pub namespace: String,
    /// Whether the link is that of the whole cluster.
    pub covers_cluster: bool,
    /// The name of its role.
    pub role: &'static str,
    /// A number that increases whenever another side becomes the primary.
    pub term: u64,
    /// The namespace that it follows, or is going to follow.
    pub source: Option<String>,
    /// Its standbys.
    pub standbys: Vec<String>,
    /// An upper bound on the time since the source was in the state that a standby has. A primary reports the
    /// highest lag of its standbys.
    pub lag_seconds: Option<f64>,
    /// The time after which the source's writes are missing here. For a superseded primary, the time after which its
    /// own are missing at its successor.
    pub complete_until: Option<String>,
    /// The cursor after which a superseded primary has changes that its successor lacks.
    pub unreplicated_after: Option<String>,
    /// What keeps the namespace from doing its part.
    pub error: Option<String>,
    /// What the link of a cluster does not replicate.
    pub notes: Vec<String>,
}
