//! Invariants after all repairs.

use super::client::KEYS;
use super::world::World;
use super::*;
use kvorum_model::slot;

impl World {
    /// Returns a string that describes the entries on all disks.
    pub(super) fn fingerprint(&self) -> String {
        let keys = (0..KEYS).map(|number| format!("key{number}"));
        let of = |key: &String| {
            let ups = self.nodes.iter().filter_map(|node| node.up.as_ref());
            ups.map(|up| up.replica.entries(key.as_bytes()).expect("entries")).collect::<Vec<_>>()
        };
        format!("{:?}", keys.map(|key| of(&key)).collect::<Vec<_>>())
    }

    /// Checks that the replicas are complete and equal, that no entry has more than `from` copies, that no
    /// acknowledged write is lost, and that no deleted value has come back.
    pub(super) fn check(&self) {
        let seed = self.seed;
        for node in self.nodes.iter().filter(|node| !node.is_gone) {
            let replica = &node.up.as_ref().expect("it is up").replica;
            assert!(replica.is_complete(), "seed {seed}: {} lacks {:?}", node.name, replica.not_streamed());
        }
        for key in (0..KEYS).map(|number| format!("key{number}")) {
            self.check_key(&key);
        }
    }

    /// Checks that the newest entry of a key reflects its last acknowledged write, that the first `from` nodes of its
    /// preference list have the same entries, and that no other node has a value. After a deletion, none may have one.
    fn check_key(&self, key: &str) {
        let seed = self.seed;
        let mut stores = self.placement().preference_list(slot(key.as_bytes()));
        // Nodes that are leaving are in no preference list, and are checked last.
        let there = self.nodes.iter().filter(|node| !node.is_gone).map(|node| node.store_id);
        let aside: Vec<_> = there.filter(|store| !stores.contains(store)).collect();
        stores.extend(aside);
        let entries = |store: &StoreId| {
            let at = self.at(*store).expect("a node");
            self.nodes[at].up.as_ref().expect("it is up").replica.entries(key.as_bytes()).expect("entries")
        };
        let entries: Vec<_> = stores.iter().map(entries).collect();
        let firsts = entries.iter().filter_map(|entries| entries.first());
        let newest = firsts.max_by_key(|entry| (entry.version, !entry.shadow));
        let written = self.writes.iter().filter(|write| write.key == key);
        if let Some(least) = written.max_by_key(|write| write.version) {
            assert!(
                self.holds(least, newest),
                "seed {seed}: {key} is {newest:?}, acknowledged was {least:?}: {entries:#?}"
            );
        }
        let Some(newest) = newest else { return };
        let expected = entries.iter().find(|entries| entries.first() == Some(newest));
        for (rank, entries_there) in (0..).zip(&entries) {
            let there = entries_there.first();
            if rank >= newest.from || newest.value.is_none() {
                let is_gone = there.is_none_or(|entry| entry.value.is_none());
                assert!(is_gone, "seed {seed}: a copy of {key} too many: {entries:#?}");
            } else {
                assert_eq!(Some(entries_there), expected, "seed {seed}: {key} at {rank}: {entries:#?}");
            }
        }
    }
}
