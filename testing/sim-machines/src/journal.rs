//! The changes to a disk that are not durable yet, and their loss when the power fails.
//!
//! The files are real, and always show what the page cache would. Changes to directories become durable in
//! order, as with the journal of ext4 or XFS. Each sector of a file, and its size, is written back by itself.

use crate::protocol::{DataChange, NameChange, NameChangeKind, Synced};
use fastrand::Rng;
use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SECTOR_BYTES: u64 = 512;
/// Linux writes back changes of this age without a sync.
const WRITEBACK_AGE: Duration = Duration::from_secs(30);

/// Which of the changes that were not synced survive a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survival {
    /// None of them.
    Nothing,
    /// A random part.
    Some,
}

impl Survival {
    /// Returns how many of a sequence of changes survive.
    fn count(self, changes: usize, rng: &mut Rng) -> usize {
        match self {
            Survival::Nothing => 0,
            Survival::Some => rng.usize(0..=changes),
        }
    }
}

pub(crate) struct Journal {
    root: PathBuf,
    names: VecDeque<(Duration, NameChange)>,
    data: VecDeque<(Duration, DataChange)>,
}

impl Journal {
    pub(crate) fn new(root: &Path) -> Journal {
        Journal { root: root.to_owned(), names: VecDeque::new(), data: VecDeque::new() }
    }

    pub(crate) fn record_name(&mut self, at: Duration, change: NameChange) {
        if let NameChangeKind::Created(inode) = change.kind {
            // The file system has reused the inode of a deleted file.
            self.data.retain(|(_, change)| change.inode != inode);
        }
        self.names.push_back((at, change));
        self.commit_names(self.names.partition_point(|(then, _)| *then + WRITEBACK_AGE < at));
    }

    pub(crate) fn record_data(&mut self, at: Duration, change: DataChange) {
        self.data.push_back((at, change));
        self.data.drain(..self.data.partition_point(|(then, _)| *then + WRITEBACK_AGE < at));
    }

    /// Records the completion of a sync, which covers the changes before it began.
    pub(crate) fn record_sync(&mut self, began: Duration, synced: &Synced) {
        match synced {
            Synced::File(inode) => self.data.retain(|(at, change)| change.inode != *inode || *at > began),
            Synced::Directory(directory) => {
                let is_in = |path: &Path| path.parent() == Some(directory);
                let last = self.names.iter().rposition(|(at, change)| {
                    let has_left = matches!(&change.kind, NameChangeKind::RenamedFrom(from) if is_in(from));
                    *at <= began && (has_left || is_in(&change.path))
                });
                self.commit_names(last.map_or(0, |last| last + 1));
            }
        }
    }

    /// Makes all changes durable.
    pub(crate) fn write_back(&mut self) {
        self.commit_names(self.names.len());
        self.data.clear();
    }

    fn commit_names(&mut self, count: usize) {
        for previous in self.names.drain(..count).filter_map(|(_, change)| change.previous) {
            // The link only takes up space now.
            let _ = fs::remove_file(self.root.join(previous));
        }
    }

    /// Undoes changes below `directory`. Returns the number of names and files that were not durable.
    pub(crate) fn lose_power(
        &mut self,
        directory: &Path,
        survival: Survival,
        rng: &mut Rng,
    ) -> io::Result<usize> {
        let names = self.names.len();
        self.commit_names(survival.count(names, rng));
        while let Some((_, change)) = self.names.pop_back() {
            self.undo_name(&change)?;
        }
        let mut paths = BTreeMap::new();
        find_files(&self.root.join(directory), &mut paths)?;
        // Inodes differ between runs, so the files are taken in the order of their first changes.
        let mut changes = Vec::from_iter(self.data.drain(..).map(|(_, change)| change));
        let mut files = 0;
        while let Some(inode) = changes.first().map(|change| change.inode) {
            let of_file: Vec<_> = changes.extract_if(.., |change| change.inode == inode).collect();
            if let Some(path) = paths.get(&inode) {
                undo_data(&fs::OpenOptions::new().write(true).open(path)?, &of_file, survival, rng)?;
                files += 1;
            }
        }
        Ok(names + files)
    }

    fn undo_name(&self, change: &NameChange) -> io::Result<()> {
        let path = self.root.join(&change.path);
        match &change.kind {
            NameChangeKind::Created(_) | NameChangeKind::Linked => fs::remove_file(&path)?,
            NameChangeKind::RenamedFrom(from) => fs::rename(&path, self.root.join(from))?,
            NameChangeKind::Removed => {}
            NameChangeKind::DirectoryCreated => fs::remove_dir(&path)?,
            NameChangeKind::DirectoryRemoved => fs::create_dir(&path)?,
        }
        change.previous.as_ref().map_or(Ok(()), |previous| fs::rename(self.root.join(previous), &path))
    }
}

fn find_files(directory: &Path, paths: &mut BTreeMap<u64, PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            find_files(&entry.path(), paths)?;
        } else {
            paths.insert(metadata.ino(), entry.path());
        }
    }
    Ok(())
}

/// Returns each sector of a file, and its size, to the state after some of `changes`.
fn undo_data(file: &fs::File, changes: &[DataChange], survival: Survival, rng: &mut Rng) -> io::Result<()> {
    let size = match changes.get(survival.count(changes.len(), rng)) {
        Some(first_lost) => first_lost.old_size,
        None => file.metadata()?.len(),
    };
    let mut surviving = BTreeMap::new();
    for (index, change) in changes.iter().enumerate().rev() {
        let mut old = change.old_bytes.clone();
        old.resize(change.length as usize, 0);
        let mut offset = change.offset;
        let mut rest = &old[..];
        while !rest.is_empty() {
            let (piece, after) =
                rest.split_at(rest.len().min((SECTOR_BYTES - offset % SECTOR_BYTES) as usize));
            let count =
                surviving.entry(offset / SECTOR_BYTES).or_insert_with(|| survival.count(changes.len(), rng));
            if index >= *count {
                file.write_all_at(piece, offset)?;
            }
            offset += piece.len() as u64;
            rest = after;
        }
    }
    file.set_len(size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const fn second(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Appends to a file, and records that.
    fn append(journal: &mut Journal, name: &str, at: Duration, bytes: &[u8]) -> u64 {
        let file = fs::OpenOptions::new().append(true).create(true).open(journal.root.join(name)).unwrap();
        let before = file.metadata().unwrap();
        io::Write::write_all(&mut &file, bytes).unwrap();
        let change = DataChange {
            inode: before.ino(),
            old_size: before.len(),
            offset: before.len(),
            length: bytes.len() as u64,
            old_bytes: Vec::new(),
        };
        journal.record_data(at, change);
        before.ino()
    }

    #[test]
    fn a_sync_covers_only_the_writes_before_it_began() {
        let root = tempfile::tempdir().unwrap();
        let mut journal = Journal::new(root.path());
        let inode = append(&mut journal, "log", second(1), b"early");
        append(&mut journal, "log", second(3), b" late");
        journal.record_sync(second(2), &Synced::File(inode));
        journal.lose_power(Path::new(""), Survival::Nothing, &mut Rng::with_seed(1)).unwrap();
        assert_eq!(fs::read(root.path().join("log")).unwrap(), b"early");
    }

    #[test]
    fn each_sector_survives_by_itself() {
        let outcomes = (0..64).map(|seed| {
            let root = tempfile::tempdir().unwrap();
            let mut journal = Journal::new(root.path());
            append(&mut journal, "log", second(1), &[7; 1024]);
            journal.lose_power(Path::new(""), Survival::Some, &mut Rng::with_seed(seed)).unwrap();
            Vec::from_iter(fs::read(root.path().join("log")).unwrap().into_iter().step_by(512))
        });
        let expected = [vec![], vec![0, 0], vec![0, 7], vec![7, 0], vec![7, 7]];
        assert_eq!(BTreeSet::from_iter(outcomes), BTreeSet::from(expected));
    }

    #[test]
    fn a_rename_is_undone_unless_its_directory_was_synced() {
        for (synced, expected) in [("other", "old"), ("", "new")] {
            let root = tempfile::tempdir().unwrap();
            fs::write(root.path().join("kept"), "old").unwrap();
            fs::write(root.path().join("file"), "new").unwrap();
            let mut journal = Journal::new(root.path());
            let kind = NameChangeKind::RenamedFrom("temporary".into());
            journal.record_name(
                second(1),
                NameChange { path: "file".into(), kind, previous: Some("kept".into()) },
            );
            journal.record_sync(second(2), &Synced::Directory(synced.into()));
            journal.lose_power(Path::new(""), Survival::Nothing, &mut Rng::with_seed(1)).unwrap();
            assert_eq!(fs::read_to_string(root.path().join("file")).unwrap(), expected);
        }
    }
}
