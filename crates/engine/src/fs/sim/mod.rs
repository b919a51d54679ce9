//! A simulated file system that loses power: seeded, deterministic, in memory.
//!
//! The state that the running system sees is kept separately from the durable state. After a power failure,
//! each file keeps its synced data and an arbitrary part of the rest, torn at sector boundaries and in any
//! order. Each directory keeps its synced entries and an arbitrary part of the later changes. A *kill* of the
//! process keeps the page cache: all written data is still present, and unsynced data is still not durable.
//!
//! ```
//! use kvorum_engine::fs::{Fs, sim::SimFs};
//! use std::path::Path;
//!
//! let fs = SimFs::new(42);
//! let file = fs.create(Path::new("/a"))?;
//! file.write_at(b"synced", 0)?;
//! file.sync()?;
//! fs.sync_dir(Path::new("/"))?;
//! file.write_at(b"perhaps", 6)?;
//! let after = fs.after_power_loss();
//! assert!(after.bytes(Path::new("/a")).unwrap().starts_with(b"synced"));
//! assert!(file.write_at(b"gone", 0).is_err(), "the old machine is off");
//! # Ok::<(), std::io::Error>(())
//! ```

mod content;
mod dice;
mod disk;
mod fault;
mod inode;
mod names;
#[cfg(test)]
mod tests;
mod volume;

pub use dice::Dice;
pub use fault::{Fault, FaultKind, Operation};
pub use volume::Volume;

use super::{DirEntry, File, Fs};
use crate::options::Clock;
use disk::{Disk, SlowSync, Verdict, error_of};
use fault::{full, power_off};
use names::Node;
use parking_lot::Mutex;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The simulated file system. Clones share the same device.
#[derive(Debug, Clone)]
pub struct SimFs {
    disk: Arc<Mutex<Disk>>,
}

impl SimFs {
    /// Creates an empty device. The seed determines all its random behavior.
    pub fn new(seed: u64) -> SimFs {
        SimFs::of(Disk::new(seed))
    }

    fn of(disk: Disk) -> SimFs {
        SimFs { disk: Arc::new(Mutex::new(disk)) }
    }

    /// Cuts the power and returns the device as it is found after a reboot.
    pub fn after_power_loss(&self) -> SimFs {
        self.next_life(true)
    }

    /// Kills the process and returns the file system that the next one finds. All written data is present,
    /// but unsynced data is still not durable.
    pub fn after_kill(&self) -> SimFs {
        self.next_life(false)
    }

    /// Returns a copy of the device in its current state. The original keeps running.
    #[must_use]
    pub fn copy(&self) -> SimFs {
        SimFs::of(self.disk.lock().survivors(false))
    }

    fn next_life(&self, power_lost: bool) -> SimFs {
        let mut disk = self.disk.lock();
        disk.off = true;
        SimFs::of(disk.survivors(power_lost))
    }

    /// Schedules a power failure during the operation with this number, counted from 1.
    pub fn off_at(&self, operation: u64) {
        self.disk.lock().off_at = Some(operation);
    }

    /// Cuts the power now.
    pub fn switch_off(&self) {
        self.disk.lock().off = true;
    }

    /// Makes the next sync of a file whose path contains `path_contains` last for `takes`, as measured by
    /// [`SimFs::clock`]. `meanwhile` runs during the sync, before any of its data is durable, and before
    /// an injected error is reported.
    pub fn slow_sync(&self, path_contains: &str, takes: Duration, meanwhile: impl FnOnce() + Send + 'static) {
        let path_contains = path_contains.to_owned();
        self.disk.lock().slow = Some(SlowSync { path_contains, takes, meanwhile: Box::new(meanwhile) });
    }

    /// Cancels the scheduled slow sync. Returns whether one was still pending.
    pub fn withdraw_slow_sync(&self) -> bool {
        self.disk.lock().slow.take().is_some()
    }

    /// Returns the machine's clock, which advances with every operation on the device and continues after a
    /// restart.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(DeviceClock { disk: Arc::clone(&self.disk) })
    }

    /// Advances the clock.
    pub fn pass(&self, time: Duration) {
        self.disk.lock().elapsed += time;
    }

    /// Returns whether the machine is off.
    pub fn is_off(&self) -> bool {
        self.disk.lock().off
    }

    /// Returns the number of operations so far.
    pub fn operations(&self) -> u64 {
        self.disk.lock().operations
    }

    /// Adds a fault rule.
    pub fn inject(&self, fault: Fault) {
        self.disk.lock().faults.push(fault);
    }

    /// Removes all fault rules. Returns whether any was still active.
    pub fn heal(&self) -> bool {
        !std::mem::take(&mut self.disk.lock().faults).is_empty()
    }

    /// Sets the capacity of the device in bytes. Existing files are kept.
    pub fn set_capacity(&self, bytes: u64) {
        self.disk.lock().capacity_bytes = bytes;
    }

    /// Like [`SimFs::set_capacity`], but the device also reports this as its size.
    pub fn set_total_bytes(&self, bytes: u64) {
        self.set_capacity(bytes);
        self.disk.lock().total_bytes = bytes;
    }

    /// Makes one in `one_in` non-blocking reads fail as uncached. 0, the default, means none.
    pub fn set_cold_reads(&self, one_in: u64) {
        self.disk.lock().cold_one_in = one_in;
    }

    /// Returns all files in order, with their lengths.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let disk = self.disk.lock();
        disk.names.files().map(|(path, inode)| (path.to_owned(), disk.inodes[inode].len() as u64)).collect()
    }

    /// Returns a file's contents as the running system sees them.
    pub fn bytes(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.disk.lock();
        let inode = &disk.inodes[disk.file(path).ok()?];
        let mut bytes = vec![0; inode.len()];
        inode.read(&mut bytes, 0);
        Some(bytes)
    }

    /// Silently flips the bits of `mask` in one byte on the device.
    ///
    /// # Errors
    /// If there is no such file.
    pub fn damage(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let inode = disk.file(path)?;
        disk.inodes[inode].damage(usize::try_from(offset).unwrap_or(usize::MAX), mask);
        Ok(())
    }

    fn handle(&self, inode: usize, path: &Path) -> Arc<dyn File> {
        Arc::new(SimFile { disk: self.disk.clone(), inode, path: path.to_owned() })
    }
}

impl Fs for SimFs {
    /// Creates an empty file. If the simulated power fails meanwhile, the file may exist although an error is returned.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::Create, path)?;
        if disk.names.get(path).is_some() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        disk.check_parent(path)?;
        if takes_effect {
            let inode = disk.add_file(path);
            drop(disk);
            return answer.map(|()| self.handle(inode, path));
        }
        Err(answer.err().unwrap_or_else(power_off))
    }

    fn open(&self, path: &Path, _writable: bool) -> io::Result<Arc<dyn File>> {
        let mut disk = self.disk.lock();
        disk.check_read_only(Operation::Open, path)?;
        let inode = disk.file(path)?;
        drop(disk);
        Ok(self.handle(inode, path))
    }

    /// Renames a file or directory, replacing a file but not a directory. An injected fault prevents the rename. If the
    /// simulated power fails meanwhile, it may take effect although an error is returned.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::Name, to)?;
        if disk.names.get(from).is_none() {
            return Err(ErrorKind::NotFound.into());
        }
        disk.check_parent(to)?;
        let replaced = match disk.names.get(to) {
            Some(Node::Dir) => return Err(ErrorKind::AlreadyExists.into()),
            Some(Node::File(inode)) => Some(inode),
            None => None,
        };
        if takes_effect && from != to {
            disk.names.rename(from, to);
            if let Some(inode) = replaced {
                disk.unlink(inode);
            }
        }
        answer
    }

    /// Gives a file a further name. If the simulated power fails meanwhile, the link may exist although an error is
    /// returned.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::Name, to)?;
        let inode = disk.file(from)?;
        if disk.names.get(to).is_some() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        disk.check_parent(to)?;
        if takes_effect {
            disk.names.add(to, Node::File(inode));
            disk.link(inode);
        }
        answer
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::Name, path)?;
        let inode = disk.file(path)?;
        if takes_effect {
            disk.names.remove(path);
            disk.unlink(inode);
        }
        answer
    }

    /// Removes an empty directory. If the simulated power fails meanwhile, it may be gone although an error is
    /// returned.
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::Name, path)?;
        match disk.names.get(path) {
            None => return Err(ErrorKind::NotFound.into()),
            Some(Node::File(_)) => return Err(ErrorKind::NotADirectory.into()),
            Some(Node::Dir) if disk.names.list(path).next().is_some() => {
                return Err(ErrorKind::DirectoryNotEmpty.into());
            }
            Some(Node::Dir) => {}
        }
        if takes_effect {
            disk.names.remove(path);
        }
        answer
    }

    /// Creates a directory and its missing parents, outermost first. If the simulated power fails meanwhile, they may
    /// exist although an error is returned.
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::Name, path)?;
        let mut missing: Vec<&Path> =
            path.ancestors().take_while(|folder| disk.names.get(folder).is_none()).collect();
        missing.reverse();
        if takes_effect {
            for folder in missing {
                disk.names.add(folder, Node::Dir);
            }
        }
        answer
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut disk = self.disk.lock();
        disk.check_read_only(Operation::Look, dir)?;
        if disk.names.get(dir) != Some(Node::Dir) {
            return Err(ErrorKind::NotFound.into());
        }
        let entry = |(path, node): (&Path, Node)| {
            let name = path.file_name()?.to_str()?.to_owned();
            Some(DirEntry { name, is_dir: node == Node::Dir })
        };
        Ok(disk.names.list(dir).filter_map(entry).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let mut disk = self.disk.lock();
        disk.check_read_only(Operation::Look, path)?;
        Ok(disk.names.get(path).is_some())
    }

    /// Makes the entries of a directory durable. If the simulated power fails meanwhile, that may happen although an
    /// error is returned.
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::SyncDir, dir)?;
        if disk.names.get(dir) != Some(Node::Dir) {
            return Err(ErrorKind::NotFound.into());
        }
        if takes_effect {
            disk.names.sync_dir(dir);
        }
        answer
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut disk = self.disk.lock();
        disk.check_read_only(Operation::Look, path)?;
        disk.check_parent(path)?;
        if disk.names.get(path).is_none() {
            disk.add_file(path);
        }
        if !disk.locks.insert(path.to_owned()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(Held { disk: self.disk.clone(), path: path.to_owned() }))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let mut disk = self.disk.lock();
        disk.check_read_only(Operation::Look, path)?;
        Ok(disk.free_bytes())
    }

    fn total_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.disk.lock().total_bytes)
    }

    fn random(&self) -> u64 {
        self.disk.lock().dice.next_u64()
    }
}

/// A clock that reports the device's simulated time.
struct DeviceClock {
    disk: Arc<Mutex<Disk>>,
}

impl Clock for DeviceClock {
    fn monotonic(&self) -> Duration {
        self.disk.lock().elapsed
    }

    fn unix_ms(&self) -> u64 {
        u64::try_from(self.monotonic().as_millis()).unwrap_or(u64::MAX)
    }
}

/// A held lock.
struct Held {
    disk: Arc<Mutex<Disk>>,
    path: PathBuf,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.disk.lock().locks.remove(&self.path);
    }
}

/// An open file of the simulation.
struct SimFile {
    disk: Arc<Mutex<Disk>>,
    inode: usize,
    path: PathBuf,
}

impl SimFile {
    /// Reads at `offset`, subject to the injected faults. A misdirected read succeeds with the expected length, but
    /// returns the bytes of a random other offset.
    fn read(&self, disk: &mut Disk, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let verdict = disk.gate(Operation::Read, &self.path)?;
        let inode = &disk.inodes[self.inode];
        match verdict {
            Verdict::Go => Ok(inode.read(buffer, offset)),
            Verdict::Off => Err(power_off()),
            Verdict::Fail(FaultKind::Misdirected) => {
                let count = inode.read(buffer, offset);
                let elsewhere = disk.dice.below(inode.len() as u64);
                inode.read(&mut buffer[..count], elsewhere);
                Ok(count)
            }
            Verdict::Fail(kind) => Err(error_of(kind)),
        }
    }

    /// Extends the file with zeros to `len`, or truncates it if `may_shrink` is set, and accounts for the space on the
    /// device. If the simulated power fails meanwhile, the change may take effect although an error is returned.
    fn change_len(&self, len: u64, may_shrink: bool) -> io::Result<()> {
        let len = usize::try_from(len).map_err(|_| full())?;
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::Allocate, &self.path)?;
        if takes_effect {
            let old_len = disk.inodes[self.inode].len();
            if len > old_len {
                disk.claim(self.inode, len)?;
                disk.inodes[self.inode].set_len(len);
            } else if may_shrink && len < old_len {
                disk.give_back(self.inode, len);
                disk.inodes[self.inode].set_len(len);
            }
        }
        answer
    }
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read(&mut self.disk.lock(), buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        let mut disk = self.disk.lock();
        let one_in = disk.cold_one_in;
        if one_in > 0 && disk.dice.one_in(one_in) {
            return Ok(None);
        }
        self.read(&mut disk, buffer, offset).map(Some)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(|_| full())?;
        let mut disk = self.disk.lock();
        let verdict = disk.gate(Operation::Write, &self.path)?;

        // A failing write stops at a random point. So does a short one, whose rest is then written by a second
        // operation.
        let (count, answer) = match verdict {
            Verdict::Fail(FaultKind::Short) => {
                let count = disk.dice.index(bytes.len() + 1);
                disk.claim(self.inode, offset + count)?;
                disk.inodes[self.inode].write(&bytes[..count], offset);
                drop(disk);
                return self.write_at(&bytes[count..], (offset + count) as u64);
            }
            Verdict::Go => (bytes.len(), Ok(())),
            Verdict::Off => (disk.dice.index(bytes.len() + 1), Err(power_off())),
            Verdict::Fail(kind) => (disk.dice.index(bytes.len() + 1), Err(error_of(kind))),
        };
        disk.claim(self.inode, offset + count)?;
        disk.inodes[self.inode].write(&bytes[..count], offset);
        answer
    }

    /// Makes the changes durable that were pending when the sync began. A sync that an injected fault fails makes only
    /// a random part of them durable, and forgets the rest. If the power fails meanwhile, it completes or has no
    /// effect.
    fn sync(&self) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let mut verdict = disk.gate(Operation::Sync, &self.path)?;
        if let Verdict::Fail(_) = verdict {
            // As in Linux, another sync that overlaps this one finds nothing left to write, and succeeds.
            let Disk { inodes, dice, .. } = &mut *disk;
            inodes[self.inode].fail_sync(dice);
        }

        let changes_at_start = disk.inodes[self.inode].unsynced();
        // A test may have scheduled a slow sync. Its callback runs without the lock, so it can write or cut the power.
        if verdict != Verdict::Off
            && let Some(slow) =
                disk.slow.take_if(|slow| self.path.to_string_lossy().contains(&slow.path_contains))
        {
            disk.elapsed += slow.takes;
            drop(disk);
            (slow.meanwhile)();
            disk = self.disk.lock();
            verdict = if disk.off { Verdict::Off } else { verdict };
        }

        let disk = &mut *disk;
        let inode = &mut disk.inodes[self.inode];
        match verdict {
            Verdict::Go => {
                inode.sync_first(changes_at_start);
                Ok(())
            }
            Verdict::Off => {
                if disk.dice.coin() {
                    inode.sync();
                }
                Err(power_off())
            }
            Verdict::Fail(kind) => Err(error_of(kind)),
        }
    }

    fn len(&self) -> io::Result<u64> {
        let mut disk = self.disk.lock();
        disk.check_read_only(Operation::Look, &self.path)?;
        Ok(disk.inodes[self.inode].len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change_len(len, true)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.change_len(len, false)
    }

    fn discard(&self, offsets: Range<u64>) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let (takes_effect, answer) = disk.decide_atomic(Operation::Allocate, &self.path)?;
        if takes_effect {
            disk.discard(self.inode, offsets.start as usize..offsets.end as usize);
        }
        answer
    }
}
