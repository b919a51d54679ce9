//! The simulated directories: the entries that the running system sees, the durable entries, and the unsynced
//! changes.

use super::dice::Dice;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The target of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Node {
    Dir,
    File(usize),
}

type Map = BTreeMap<PathBuf, Node>;

/// A change of names that is not yet durable.
#[derive(Debug, Clone)]
enum Change {
    Add(PathBuf, Node),
    Remove(PathBuf),
    Rename { from: PathBuf, to: PathBuf, node: Node },
}

/// The directory entries of the simulated file system by full path: the current ones, the durable ones, and
/// the unsynced changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    current: Map,
    durable: Map,
    pending: Vec<Change>,
}

impl Names {
    pub(super) fn get(&self, path: &Path) -> Option<Node> {
        if is_root(path) { Some(Node::Dir) } else { self.current.get(path).copied() }
    }

    pub(super) fn add(&mut self, path: &Path, node: Node) {
        self.current.insert(path.to_owned(), node);
        self.pending.push(Change::Add(path.to_owned(), node));
    }

    pub(super) fn remove(&mut self, path: &Path) {
        self.current.remove(path);
        self.pending.push(Change::Remove(path.to_owned()));
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) {
        let Some(&node) = self.current.get(from) else { return };
        let change = Change::Rename { from: from.to_owned(), to: to.to_owned(), node };
        change.apply(&mut self.current);
        self.pending.push(change);
    }

    /// Returns the entries directly in `dir`.
    pub(super) fn list<'a>(&'a self, dir: &'a Path) -> impl Iterator<Item = (&'a Path, Node)> {
        self.current
            .range(dir.to_owned()..)
            .take_while(move |(path, _)| path.starts_with(dir))
            .filter(move |(path, _)| path.parent() == Some(dir))
            .map(|(path, &node)| (path.as_path(), node))
    }

    /// Returns all files that the running system sees.
    pub(super) fn files(&self) -> impl Iterator<Item = (&Path, usize)> {
        self.current.iter().filter_map(|(path, node)| match node {
            Node::File(inode) => Some((path.as_path(), *inode)),
            Node::Dir => None,
        })
    }

    /// Makes the changes of one directory durable, in order.
    pub(super) fn sync_dir(&mut self, dir: &Path) {
        let (synced, left) =
            std::mem::take(&mut self.pending).into_iter().partition(|change| change.touches(dir));
        self.pending = left;
        for change in synced {
            change.apply(&mut self.durable);
            if let Change::Rename { from, to, node: Node::Dir } = &change {
                // The unsynced changes within the renamed directory must apply to its new durable name.
                for pending in &mut self.pending {
                    pending.follow(from, to);
                }
            }
        }
    }

    /// Returns the entries after a power failure: the synced ones and, for each directory, a prefix or an
    /// arbitrary subset of the unsynced changes. A directory whose own entry is lost loses all its contents.
    pub(super) fn after_power_loss(&self, dice: &mut Dice) -> Names {
        let mut map = self.durable.clone();
        // Each directory draws a style, which keeps none of its changes, all, a prefix, or a random subset.
        let mut plans: BTreeMap<&Path, (u64, bool)> = BTreeMap::new();
        for change in &self.pending {
            let (style, is_in_prefix) = plans.entry(change.folder()).or_insert_with(|| (dice.below(4), true));
            let kept = match *style {
                0 => false,
                1 => true,
                // Only a prefix of this directory's unsynced changes survives the power failure.
                2 => {
                    *is_in_prefix &= !dice.one_in(4);
                    *is_in_prefix
                }
                _ => dice.coin(),
            };
            if kept {
                change.apply(&mut map);
            }
        }

        let reachable = |path: &Path| {
            path.ancestors().skip(1).all(|folder| is_root(folder) || map.get(folder) == Some(&Node::Dir))
        };
        let durable: Map = map
            .iter()
            .filter(|(path, _)| reachable(path))
            .map(|(path, &node)| (path.clone(), node))
            .collect();
        Names { current: durable.clone(), durable, pending: Vec::new() }
    }

    /// Renumbers the inodes that a current entry, a durable entry or a pending change refers to.
    pub(super) fn renumber(&mut self, renumber: &mut dyn FnMut(usize) -> usize) {
        let nodes = self.current.values_mut().chain(self.durable.values_mut());
        let pending = self.pending.iter_mut().filter_map(|change| match change {
            Change::Add(_, node) | Change::Rename { node, .. } => Some(node),
            Change::Remove(_) => None,
        });
        for node in nodes.chain(pending) {
            if let Node::File(inode) = node {
                *inode = renumber(*inode);
            }
        }
    }
}

impl Change {
    /// Applies the change to a set of directory entries. A rename also moves everything below the old path, and creates
    /// the new name even if the old one is absent, as it may be after a power failure.
    fn apply(&self, map: &mut Map) {
        match self {
            Change::Add(path, node) => {
                map.insert(path.clone(), *node);
            }
            Change::Remove(path) => {
                map.remove(path);
            }
            Change::Rename { from, to, node } => {
                let moved: Vec<PathBuf> = map
                    .range(from.clone()..)
                    .take_while(|(path, _)| path.starts_with(from))
                    .map(|(path, _)| path.clone())
                    .collect();
                for path in moved {
                    if let (Some(node), Ok(rest)) = (map.remove(&path), path.strip_prefix(from)) {
                        map.insert(joined(to, rest), node);
                    }
                }
                map.insert(to.clone(), *node);
            }
        }
    }

    fn touches(&self, dir: &Path) -> bool {
        match self {
            Change::Add(path, _) | Change::Remove(path) => path.parent() == Some(dir),
            Change::Rename { from, to, .. } => from.parent() == Some(dir) || to.parent() == Some(dir),
        }
    }

    fn folder(&self) -> &Path {
        let (Change::Add(path, _) | Change::Remove(path) | Change::Rename { to: path, .. }) = self;
        path.parent().unwrap_or(path)
    }

    /// Updates the paths after an ancestor directory was renamed.
    fn follow(&mut self, old: &Path, new: &Path) {
        let follow = |path: &mut PathBuf| {
            if let Ok(rest) = path.strip_prefix(old) {
                *path = joined(new, rest);
            }
        };
        match self {
            Change::Add(path, _) | Change::Remove(path) => follow(path),
            Change::Rename { from, to, .. } => {
                follow(from);
                follow(to);
            }
        }
    }
}

fn joined(path: &Path, rest: &Path) -> PathBuf {
    if rest.as_os_str().is_empty() { path.to_owned() } else { path.join(rest) }
}

/// Returns whether `path` is the root or the current directory, which always exist.
pub(super) fn is_root(path: &Path) -> bool {
    path.parent().is_none_or(|parent| parent == path) || path.as_os_str().is_empty()
}
