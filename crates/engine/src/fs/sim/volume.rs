//! A real directory that behaves like a device of a given size, for tests with more data than fits into memory.

use super::fault::full;
use crate::fs::{DirEntry, File, Fs, StdFs};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The operating system's file system with a limit on the total size of the files that were opened through it. Syncs do
/// nothing. Clones share the same device.
#[derive(Debug, Clone)]
pub struct Volume {
    device: Arc<Device>,
    names: Arc<Mutex<BTreeMap<PathBuf, Arc<Extent>>>>,
    /// A directory that is on another device.
    mount: Option<(PathBuf, Arc<Device>)>,
}

#[derive(Debug, Default)]
struct Device {
    total_bytes: AtomicU64,
    used_bytes: AtomicU64,
    read_bytes: AtomicU64,
}

/// The space of a file. It is freed with the last name and the last open handle.
#[derive(Debug)]
struct Extent {
    device: Arc<Device>,
    size: Mutex<Size>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Size {
    len: u64,
    /// The start and the end of the part that was discarded. Both are 0 if there is none.
    hole_start: u64,
    hole_end: u64,
}

impl Size {
    fn bytes(self) -> u64 {
        self.len - (self.hole_end.min(self.len) - self.hole_start.min(self.len))
    }
}

impl Extent {
    /// Changes the size of the file in the device's account. Fails if it would grow beyond the free space. Shrinking
    /// always succeeds, even if the device holds more than its size.
    fn resize(&self, change: impl FnOnce(Size) -> Size) -> io::Result<()> {
        let mut size = self.size.lock();
        let old = *size;
        let new = change(old);
        let total_bytes = self.device.total_bytes.load(Relaxed);
        let resized =
            |used: u64| Some(used - old.bytes() + new.bytes()).filter(|now| *now <= total_bytes.max(used));
        self.device.used_bytes.try_update(Relaxed, Relaxed, resized).map_err(|_| full())?;
        *size = new;
        Ok(())
    }

    fn grow(&self, len: u64) -> io::Result<()> {
        self.resize(|size| Size { len: size.len.max(len), ..size })
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        self.device.used_bytes.fetch_sub(self.size.lock().bytes(), Relaxed);
    }
}

impl Volume {
    /// Creates an empty device of this size.
    pub fn new(total_bytes: u64) -> Volume {
        let device = Device { total_bytes: AtomicU64::new(total_bytes), ..Device::default() };
        Volume { device: Arc::new(device), names: Arc::default(), mount: None }
    }

    /// Returns a handle for which `dir` is an empty device of its own, with this size.
    #[must_use]
    pub fn with_mount(&self, dir: &Path, total_bytes: u64) -> Volume {
        Volume { mount: Some((dir.to_owned(), Volume::new(total_bytes).device)), ..self.clone() }
    }

    fn device_of(&self, path: &Path) -> &Arc<Device> {
        match &self.mount {
            Some((dir, device)) if path.starts_with(dir) => device,
            _ => &self.device,
        }
    }

    /// Changes the size of the device. Existing files are kept.
    pub fn resize(&self, total_bytes: u64) {
        self.device.total_bytes.store(total_bytes, Relaxed);
    }

    /// Returns the space that the files take.
    pub fn used_bytes(&self) -> u64 {
        self.device.used_bytes.load(Relaxed)
    }

    /// Returns the number of bytes that were read so far.
    pub fn read_bytes(&self) -> u64 {
        self.device.read_bytes.load(Relaxed)
    }

    fn track(&self, path: &Path, file: Arc<dyn File>) -> io::Result<Arc<dyn File>> {
        let unknown =
            || Arc::new(Extent { device: Arc::clone(self.device_of(path)), size: Mutex::default() });
        let extent = Arc::clone(self.names.lock().entry(path.to_owned()).or_insert_with(unknown));
        extent.grow(file.len()?)?;
        Ok(Arc::new(VolumeFile { file, extent }))
    }
}

impl Fs for Volume {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = StdFs.create(path)?;
        // The name is known if a file that had it was removed by other means.
        self.names.lock().remove(path);
        self.track(path, file)
    }

    fn open(&self, path: &Path, writable: bool) -> io::Result<Arc<dyn File>> {
        self.track(path, StdFs.open(path, writable)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        StdFs.rename(from, to)?;
        let mut names = self.names.lock();
        let moved: Vec<_> = names.extract_if(.., |path, _| path.starts_with(from)).collect();
        for (path, extent) in moved {
            let below = path.components().skip(from.components().count());
            names.insert(to.components().chain(below).collect(), extent);
        }
        Ok(())
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        StdFs.hard_link(from, to)?;
        let mut names = self.names.lock();
        let extent = names.get(from).cloned();
        names.extend(extent.map(|extent| (to.to_owned(), extent)));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        StdFs.remove(path)?;
        self.names.lock().remove(path);
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        StdFs.remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        StdFs.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        StdFs.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        StdFs.exists(path)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        StdFs.lock(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(self.total_bytes(path)?.saturating_sub(self.device_of(path).used_bytes.load(Relaxed)))
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(self.device_of(path).total_bytes.load(Relaxed))
    }

    fn random(&self) -> u64 {
        StdFs.random()
    }
}

struct VolumeFile {
    file: Arc<dyn File>,
    extent: Arc<Extent>,
}

impl File for VolumeFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.file.read_at(buffer, offset)?;
        self.extent.device.read_bytes.fetch_add(read as u64, Relaxed);
        Ok(read)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        self.read_at(buffer, offset).map(Some)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.extent.grow(offset + bytes.len() as u64)?;
        self.file.write_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.extent.resize(|size| Size { len, ..size })?;
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.extent.grow(len)?;
        self.file.set_len(len.max(self.file.len()?))
    }

    fn discard(&self, offsets: Range<u64>) -> io::Result<()> {
        self.file.write_at(&vec![0; (offsets.end - offsets.start) as usize], offsets.start)?;
        self.extent.resize(|size| {
            let start = if size.hole_end == 0 { offsets.start } else { size.hole_start.min(offsets.start) };
            Size { hole_start: start, hole_end: size.hole_end.max(offsets.end), ..size }
        })
    }
}
