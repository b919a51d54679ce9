//! The simulated device. Every operation passes through `Disk::gate`, which counts it and may inject a fault.

use super::dice::Dice;
use super::fault::{Fault, FaultKind, Operation, device_error, full, power_off};
use super::inode::Inode;
use super::names::{Names, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The device, its files and its scheduled faults.
#[derive(Debug)]
pub(super) struct Disk {
    pub(super) dice: Dice,
    pub(super) names: Names,
    pub(super) inodes: Vec<Inode>,
    pub(super) locks: BTreeSet<PathBuf>,
    pub(super) faults: Vec<Fault>,
    pub(super) operations: u64,
    /// The number of the operation during which the power fails.
    pub(super) off_at: Option<u64>,
    pub(super) off: bool,
    pub(super) capacity_bytes: u64,
    /// The size that the device reports. What exceeds the capacity is taken by other programs.
    pub(super) total_bytes: u64,
    used_bytes: u64,
    /// One in this many non-blocking reads is refused. 0 means none.
    pub(super) cold_one_in: u64,
    /// The simulated time since the first boot.
    pub(super) elapsed: Duration,
    /// The next slow sync.
    pub(super) slow: Option<SlowSync>,
}

/// A slow sync, and a callback that runs during it.
pub(super) struct SlowSync {
    pub(super) path_contains: String,
    pub(super) takes: Duration,
    pub(super) meanwhile: Box<dyn FnOnce() + Send>,
}

impl std::fmt::Debug for SlowSync {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SlowSync").field("takes", &self.takes).finish_non_exhaustive()
    }
}

/// The duration of a normal operation.
const OPERATION_TAKES: Duration = Duration::from_micros(20);

/// The outcome that is chosen for an operation.
#[derive(Debug, PartialEq, Eq, Clone, Copy)]
pub(super) enum Verdict {
    Go,
    Fail(FaultKind),
    /// The power fails during the operation.
    Off,
}

impl Disk {
    pub(super) fn new(seed: u64) -> Disk {
        Disk {
            dice: Dice::new(seed),
            names: Names::default(),
            inodes: Vec::new(),
            locks: BTreeSet::new(),
            faults: Vec::new(),
            operations: 0,
            off_at: None,
            off: false,
            capacity_bytes: u64::MAX,
            total_bytes: u64::MAX,
            used_bytes: 0,
            cold_one_in: 0,
            elapsed: Duration::ZERO,
            slow: None,
        }
    }

    /// Returns the device as the next process finds it, after a power failure or after only the process was
    /// killed.
    pub(super) fn survivors(&mut self, power_lost: bool) -> Disk {
        let mut next = Disk::new(self.dice.next_u64());
        let mut dice = Dice::new(self.dice.next_u64());
        next.names = if power_lost { self.names.after_power_loss(&mut dice) } else { self.names.clone() };
        next.capacity_bytes = self.capacity_bytes;
        next.total_bytes = self.total_bytes;
        next.cold_one_in = self.cold_one_in;
        next.elapsed = self.elapsed;

        // Copy only the files that a name still refers to, each once however many names it has, and number them
        // anew.
        let mut numbers = BTreeMap::new();
        let inodes = &mut next.inodes;
        next.names.renumber(&mut |old| {
            *numbers.entry(old).or_insert_with(|| {
                let inode = &self.inodes[old];
                inodes.push(if power_lost { inode.after_power_loss(&mut dice) } else { inode.clone() });
                inodes.len() - 1
            })
        });

        // Count the links anew from the names that have survived. That also adds up the used space.
        for inode in &mut next.inodes {
            inode.links = 0;
        }
        let linked: Vec<usize> = next.names.files().map(|(_, inode)| inode).collect();
        for inode in linked {
            next.link(inode);
        }
        next
    }

    /// Counts an operation, advances the simulated clock, and decides the outcome. Every operation calls this first.
    ///
    /// Fails if the power is already off. `Verdict::Off` means that it fails during this operation, which may then have
    /// a partial effect. Otherwise the first injected fault that strikes decides, and faults that are used up are
    /// removed.
    pub(super) fn gate(&mut self, operation: Operation, path: &Path) -> io::Result<Verdict> {
        if self.off {
            return Err(power_off());
        }

        self.operations += 1;
        self.elapsed += OPERATION_TAKES;
        if self.off_at.is_some_and(|at| self.operations >= at) {
            self.off = true;
            return Ok(Verdict::Off);
        }

        let struck =
            self.faults.iter_mut().find_map(|fault| fault.strikes(operation, path).then_some(fault.kind));
        self.faults.retain(|fault| fault.times > 0);
        Ok(struck.map_or(Verdict::Go, Verdict::Fail))
    }

    /// For an atomic operation, returns whether it takes effect and the result that it reports. If the power fails
    /// during the operation, it reports an error but may still take effect. The outer error means that the power was
    /// off.
    pub(super) fn decide_atomic(
        &mut self,
        operation: Operation,
        path: &Path,
    ) -> io::Result<(bool, io::Result<()>)> {
        Ok(match self.gate(operation, path)? {
            Verdict::Go => (true, Ok(())),
            Verdict::Fail(kind) => (false, Err(error_of(kind))),
            Verdict::Off => (self.dice.coin(), Err(power_off())),
        })
    }

    /// Counts a read-only operation, and fails it if an injected fault or a power failure strikes it.
    pub(super) fn check_read_only(&mut self, operation: Operation, path: &Path) -> io::Result<()> {
        let (_, result) = self.decide_atomic(operation, path)?;
        result
    }

    pub(super) fn file(&self, path: &Path) -> io::Result<usize> {
        match self.names.get(path) {
            Some(Node::File(inode)) => Ok(inode),
            Some(Node::Dir) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    /// Checks that the parent of `path` is an existing directory.
    pub(super) fn check_parent(&self, path: &Path) -> io::Result<()> {
        match path.parent().map(|parent| self.names.get(parent)) {
            Some(Some(Node::Dir)) => Ok(()),
            Some(Some(Node::File(_))) => Err(ErrorKind::NotADirectory.into()),
            _ => Err(ErrorKind::NotFound.into()),
        }
    }

    pub(super) fn add_file(&mut self, path: &Path) -> usize {
        self.inodes.push(Inode::default());
        let inode = self.inodes.len() - 1;
        self.names.add(path, Node::File(inode));
        self.link(inode);
        inode
    }

    pub(super) fn link(&mut self, inode: usize) {
        if self.inodes[inode].links == 0 {
            self.used_bytes += self.inodes[inode].space();
        }
        self.inodes[inode].links += 1;
    }

    pub(super) fn unlink(&mut self, inode: usize) {
        self.inodes[inode].links -= 1;
        if self.inodes[inode].links == 0 {
            self.used_bytes -= self.inodes[inode].space();
        }
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.used_bytes)
    }

    /// Accounts for growing the file to at least `len`. Fails if the device lacks the space.
    pub(super) fn claim(&mut self, inode: usize, len: usize) -> io::Result<()> {
        let more = len.saturating_sub(self.inodes[inode].len()) as u64;
        if self.inodes[inode].links > 0 {
            if more > self.free_bytes() {
                return Err(full());
            }
            self.used_bytes += more;
        }
        Ok(())
    }

    /// Accounts for truncating the file to `len`.
    pub(super) fn give_back(&mut self, inode: usize, len: usize) {
        if self.inodes[inode].links > 0 {
            self.used_bytes -= self.inodes[inode].space() - self.inodes[inode].space_at(len);
        }
    }

    /// Discards a part of a file, and accounts for its space.
    pub(super) fn discard(&mut self, inode: usize, part: Range<usize>) {
        let inode = &mut self.inodes[inode];
        let before = inode.space();
        inode.discard(part.start..part.end.min(inode.len()));
        if inode.links > 0 {
            self.used_bytes -= before - inode.space();
        }
    }
}

pub(super) fn error_of(kind: FaultKind) -> io::Error {
    match kind {
        FaultKind::Full => full(),
        FaultKind::Error | FaultKind::Misdirected | FaultKind::Short => device_error(),
    }
}
