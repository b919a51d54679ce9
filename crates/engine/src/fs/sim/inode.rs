//! A simulated file: its contents as the running system sees them, its durable contents, and the unsynced
//! changes.

use super::content::Content;
use super::dice::Dice;
use std::ops::Range;

/// The unit that a device writes atomically.
const SECTOR_BYTES: usize = 512;

/// A change that is not yet durable.
#[derive(Debug, Clone)]
enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Length(usize),
}

/// A file.
#[derive(Debug, Clone, Default)]
pub(super) struct Inode {
    current: Content,
    durable: Content,
    pending: Vec<Change>,
    /// The part that takes no space. Several discarded parts count as one, with everything between them.
    hole: Range<usize>,
    /// The number of links that the running system sees.
    pub(super) links: u32,
}

impl Inode {
    /// Creates a file that survived a power failure with these contents.
    fn survived(content: Content, hole: Range<usize>) -> Inode {
        Inode { durable: content.clone(), current: content, pending: Vec::new(), hole, links: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.current.len()
    }

    /// Returns the space that the file would take if it had this length.
    pub(super) fn space_at(&self, len: usize) -> u64 {
        (len - (self.hole.start..self.hole.end.min(len)).len()) as u64
    }

    /// Returns the space that the file takes.
    pub(super) fn space(&self) -> u64 {
        self.space_at(self.len())
    }

    /// Overwrites a part of the file with zeros, which take no space.
    pub(super) fn discard(&mut self, part: Range<usize>) {
        self.write(&vec![0; part.len()], part.start);
        self.hole = if self.hole.is_empty() {
            part
        } else {
            self.hole.start.min(part.start)..self.hole.end.max(part.end)
        };
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> usize {
        self.current.read(buffer, offset)
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: usize) {
        if bytes.is_empty() {
            return;
        }
        self.current.write(bytes, offset);
        self.pending.push(Change::Write { offset, bytes: bytes.to_vec() });
    }

    pub(super) fn set_len(&mut self, len: usize) {
        self.current.set_len(len);
        self.pending.push(Change::Length(len));
    }

    pub(super) fn sync(&mut self) {
        self.sync_first(self.pending.len());
    }

    /// Returns the number of changes that are not yet durable.
    pub(super) fn unsynced(&self) -> usize {
        self.pending.len()
    }

    /// Makes the oldest changes durable: those that were there when a sync began.
    pub(super) fn sync_first(&mut self, changes: usize) {
        for change in self.pending.drain(..changes.min(self.pending.len())) {
            change.apply(&mut self.durable);
        }
    }

    /// Simulates a failed sync: some changes reach the device, and the system forgets that the others did
    /// not.
    pub(super) fn fail_sync(&mut self, dice: &mut Dice) {
        for change in std::mem::take(&mut self.pending) {
            if dice.coin() {
                change.apply(&mut self.durable);
            }
        }
    }

    /// Silently corrupts a byte on the device.
    pub(super) fn damage(&mut self, offset: usize, mask: u8) {
        self.current.flip(offset, mask);
        self.durable.flip(offset, mask);
    }

    /// Returns the file after a power failure: the synced data and an arbitrary part of the rest.
    pub(super) fn after_power_loss(&self, dice: &mut Dice) -> Inode {
        let mut content = self.durable.clone();
        let style = dice.below(5);
        let kept = dice.index(self.pending.len() + 1);
        for (index, change) in self.pending.iter().enumerate() {
            match style {
                // Of the unsynced changes, styles 0 to 4 keep nothing, everything, a prefix with a torn last
                // write, random writes, and random sectors, respectively.
                0 => {}
                1 => change.apply(&mut content),
                2 if index < kept => change.apply(&mut content),
                2 if index == kept => change.tear(&mut content, dice),
                2 => {}
                3 if dice.coin() => change.apply(&mut content),
                3 => {}
                _ => change.tear(&mut content, dice),
            }
        }
        Inode::survived(content, self.hole.clone())
    }
}

impl Change {
    fn apply(&self, to: &mut Content) {
        match self {
            Change::Write { offset, bytes } => to.write(bytes, *offset),
            Change::Length(len) => to.set_len(*len),
        }
    }

    /// Applies a random subset of the change's sectors, as a power failure during the write would. A change of the
    /// length is atomic, so it is applied completely or not at all.
    fn tear(&self, to: &mut Content, dice: &mut Dice) {
        match self {
            Change::Length(len) if dice.coin() => to.set_len(*len),
            Change::Length(_) => {}
            Change::Write { offset, bytes } => {
                let mut at = 0;
                while at < bytes.len() {
                    let piece = (SECTOR_BYTES - (offset + at) % SECTOR_BYTES).min(bytes.len() - at);
                    if dice.coin() {
                        to.write(&bytes[at..at + piece], offset + at);
                    }
                    at += piece;
                }
            }
        }
    }
}
