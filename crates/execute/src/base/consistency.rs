//! Per-connection consistency and durability options.

use kvorum_catalog::words::ReadMode;
use kvorum_catalog::{Error, Result};
use kvorum_engine::Durability;

/// The options that a connection has requested. `None` selects the namespace's setting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Consistency {
    /// Which replicas serve reads in strong namespaces.
    pub read: Option<ReadMode>,
    /// In available namespaces: how many replicas must answer.
    pub ack: Option<u32>,
    /// In available namespaces: how many replicas store an entry.
    pub from: Option<u32>,
    /// The durability class of writes. A stricter setting of the namespace takes precedence.
    pub durability: Option<Durability>,
}

/// The effective options of a connection in a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectiveConsistency {
    /// Strong namespaces: which replicas serve reads.
    pub read: Option<ReadMode>,
    /// Available namespaces: how many replicas must respond, and how many store an entry.
    pub quorum: Option<(u32, u32)>,
    /// The durability class of writes.
    pub durability: Durability,
}

/// How many replicas must respond (`ack`) and how many store the entry (`from`). `None` selects the default:
/// `from` is the smaller of the replication factor and the number of nodes, and `ack` is a majority of
/// `from`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Quorum {
    /// The number of responses to wait for.
    pub ack: Option<u32>,
    /// The number of replicas that store the entry.
    pub from: Option<u32>,
}

impl Quorum {
    /// Fails with [`Error::Invalid`] if the quorum is impossible in a cluster of `nodes` nodes. `from` is the number of
    /// replicas that store an entry, and `ack` the number that must respond.
    pub fn check(self, nodes: u32) -> Result<()> {
        let from = self.from.unwrap_or(nodes);
        if from == 0 || self.ack == Some(0) {
            return Err(Error::Invalid("ack and from must be at least 1".into()));
        }
        if from > nodes {
            let nodes = if nodes == 1 { "1 node".into() } else { format!("{nodes} nodes") };
            return Err(Error::Invalid(format!("from is {from}, but the cluster has {nodes}")));
        }
        match self.ack {
            Some(ack) if ack > from => {
                Err(Error::Invalid(format!("ack is {ack}, more than from, which is {from}")))
            }
            _ => Ok(()),
        }
    }

    /// Applies the defaults for a cluster of `nodes` nodes, and returns how many replicas must respond
    /// (`ack`) and how many store an entry (`from`).
    pub fn resolve(self, nodes: u32, replication: Option<u8>) -> Result<(u32, u32)> {
        let from = self.from.unwrap_or(u32::from(default_copies(replication)).min(nodes));
        Quorum { from: Some(from), ..self }.check(nodes)?;
        Ok((self.ack.unwrap_or(from / 2 + 1), from))
    }
}

/// Returns the number of copies that is stored with an entry unless its writer chose `from`. It is not limited
/// to the current number of nodes, so that the entry gets its missing copies when nodes join.
pub(crate) fn default_copies(replication: Option<u8>) -> u8 {
    replication.unwrap_or(REPLICATION_DEFAULT)
}

/// The replication factor of a namespace that sets none.
const REPLICATION_DEFAULT: u8 = 3;

/// The number of nodes that a standalone node checks quorums against.
pub const NODES: u32 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_quorums_are_rejected_with_a_reason() {
        let quorum = |ack, from| Quorum { ack, from };
        for fits in
            [quorum(None, None), quorum(Some(1), None), quorum(Some(1), Some(1)), quorum(None, Some(1))]
        {
            fits.check(1).unwrap();
        }
        for (bad, text) in [
            (quorum(Some(0), None), "ack and from must be at least 1"),
            (quorum(None, Some(0)), "ack and from must be at least 1"),
            (quorum(Some(1), Some(2)), "from is 2, but the cluster has 1 node"),
            (quorum(Some(2), Some(1)), "ack is 2, more than from, which is 1"),
            (quorum(Some(2), None), "ack is 2, more than from, which is 1"),
        ] {
            assert_eq!(bad.check(1).unwrap_err().to_string(), text);
        }
        quorum(Some(2), Some(3)).check(3).unwrap();
    }
}
