//! The choices of a restore.

/// What a restore does with the shards that have a damaged or missing file in the backup. Any choice but `Refuse` also
/// accepts a partial backup, and the checkpoint of one node of a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnDamage {
    /// The restore fails.
    #[default]
    Refuse,
    /// They are restored empty, so everything that is restored is exact.
    Omit,
    /// Their readable entries are restored. Where the newest value of a key is lost, an older one may appear.
    Salvage,
}

/// The options of a restore. By default, it restores everything as it is in the backup, or fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// The moment to go back to, in Unix milliseconds.
    pub time_ms: Option<u64>,
    /// The only namespace that is requested, if there is one. The others may be incomplete or in a later state.
    pub namespace: Option<String>,
    /// What to do if the requested namespaces are damaged.
    pub on_damage: OnDamage,
}

impl RestoreOptions {
    /// Returns whether the restore continues after a damaged file, at least until it knows which shard the file belongs to.
    pub(super) fn reads_past_damage(&self) -> bool {
        self.on_damage != OnDamage::Refuse || self.namespace.is_some()
    }

    pub(super) fn is_wanted(&self, namespace: &str) -> bool {
        self.namespace.as_deref().is_none_or(|wanted| wanted == namespace)
    }
}

/// The restore that the settings of a node ask for.
#[derive(Debug, Clone)]
pub struct RequestedRestore {
    /// The backup, as it is shown to the operator.
    pub source: String,
    /// Whether the store has been started with a request for another backup or moment.
    pub differs_from_earlier: bool,
}
