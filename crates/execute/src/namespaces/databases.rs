//! Maps database numbers to their current namespaces. A recreated database keeps its number but has a new id
//! and shard count, so stale handles are translated here, without a lock.

use kvorum_catalog::namespace::{DATABASES_MAX, NamespaceId, numbered};
use std::sync::atomic::{AtomicU32, Ordering::*};

/// The numbered databases of `SELECT`.
pub struct Databases {
    /// For each number, the id in the upper 16 bits and the shard count in the lower 16 bits. It is 0 if there is no
    /// such database.
    entries: [AtomicU32; DATABASES_MAX as usize],
}

impl Default for Databases {
    /// Returns the databases of a new store.
    fn default() -> Databases {
        let databases = Databases { entries: std::array::from_fn(|_| AtomicU32::new(0)) };
        for database in numbered() {
            databases.set(database);
        }
        databases
    }
}

impl Databases {
    /// Returns the namespace that currently has the same database number. A namespace without a number is
    /// returned unchanged.
    pub fn current(&self, namespace: NamespaceId) -> NamespaceId {
        namespace.number().and_then(|number| self.get(number)).unwrap_or(namespace)
    }

    fn get(&self, number: u16) -> Option<NamespaceId> {
        let entry = self.entries.get(usize::from(number))?.load(Acquire);
        let id = (entry >> 16) as u16;
        let shards = entry as u16;
        (entry != 0).then_some(NamespaceId::database(number, id, shards))
    }

    /// Returns all numbered databases in order. `FLUSHALL` clears these.
    pub fn all(&self) -> impl Iterator<Item = NamespaceId> {
        (0..DATABASES_MAX).filter_map(|number| self.get(number))
    }

    /// Makes `database` the current namespace for its number.
    pub(super) fn set(&self, database: NamespaceId) {
        if let Some(number) = database.number()
            && let Some(entry) = self.entries.get(usize::from(number))
        {
            entry.store(u32::from(database.id()) << 16 | u32::from(database.shards()), Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_id_resolves_to_the_recreated_database() {
        let databases = Databases::default();
        let five = NamespaceId::numbered(5).unwrap();
        assert_eq!(databases.current(five), five);
        assert!(databases.all().eq(numbered()));
        let anew = NamespaceId::database(5, u16::MAX, 1024);
        databases.set(anew);
        assert_eq!([databases.current(five), databases.current(anew)], [anew; 2]);
        assert_eq!(databases.current(NamespaceId::ENTITY), NamespaceId::ENTITY);
        assert_eq!(databases.all().filter(|database| *database == anew).count(), 1);
    }
}
