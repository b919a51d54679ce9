//! Fuzz targets, one for each format. On arbitrary input the decoders must return errors and never panic.
//! `fuzz/` runs the targets with libFuzzer, and a test in this module runs them on the corpus and mutations
//! of it.

use crate::blob::BlobSet;
use crate::cache::{Cache, CacheSettings};
use crate::error::Result;
use crate::fs::Fs;
use crate::fs::sim::SimFs;
use crate::options::WalRetention;
use crate::record::Operations;
use crate::sst::{Access, BlobPointer, Table, TableMeta, walk_block, walk_table};
use crate::version::{BlobFile, Files, Graveyard, StoreState, decode_edit, read_manifest};
use crate::wal::{Log, LogSettings, read_intact_records};
use std::path::Path;
use std::sync::Arc;

/// A fuzz target: its name in `fuzz/`, and its entry point.
pub type Target = (&'static str, fn(&[u8]));

/// All fuzz targets of the engine, each with its name.
pub const TARGETS: [Target; 6] = [
    ("wal", |bytes| _ = wal(bytes)),
    ("record", |bytes| _ = record(bytes)),
    ("manifest", |bytes| _ = manifest(bytes)),
    ("table", |bytes| _ = table(bytes)),
    ("block", |bytes| _ = walk_block(bytes)),
    ("blob", |bytes| _ = blob(bytes)),
];

/// Runs the target of this name.
pub fn run(name: &str, bytes: &[u8]) {
    TARGETS.iter().filter(|(target, _)| *target == name).for_each(|(_, run)| run(bytes));
}

/// Creates a simulated file system that contains one file.
fn device(path: &str, bytes: &[u8]) -> Result<SimFs> {
    let (fs, path) = (SimFs::new(1), Path::new(path));
    let io = |error| crate::Error::io("prepare", path, error);
    fs.create_dir_all(path.parent().unwrap_or(path)).map_err(io)?;
    fs.create(path).and_then(|file| file.write_at(bytes, 0)).map_err(io)?;
    Ok(fs)
}

/// Reads the bytes as a log of one segment, first skipping damage, then with normal recovery.
fn wal(bytes: &[u8]) -> Result<u64> {
    let (fs, dir) = (device("/wal/000000000001.wal", bytes)?, Path::new("/wal"));
    let mut records = 0;
    read_intact_records(&fs, dir, 1, 0, &mut |_, _| records += 1)?;
    let settings = LogSettings {
        segment_bytes: 8192,
        buffer_bytes_max: 1024,
        retention: WalRetention::Freed,
        needed_from: 1,
        reaches: 0,
        begins_at: 1,
        reserve_bytes: 0,
    };
    let (_, recovered) = Log::open_replaying(Arc::new(fs), dir, &settings, &mut |_, _| Ok(()))?;
    Ok(records + recovered.records)
}

/// Decodes the bytes as the log record of a batch.
fn record(bytes: &[u8]) -> Result<usize, &'static str> {
    let mut operations = 0;
    for operation in Operations::new(bytes) {
        operation?;
        operations += 1;
    }
    Ok(operations)
}

/// Reads the bytes as a manifest, and also as the body of one edit, which no checksum protects.
fn manifest(bytes: &[u8]) -> Result<StoreState, String> {
    let name = "MANIFEST-000001";
    let fs = device(&format!("/{name}"), bytes).map_err(|error| error.to_string())?;
    let current = format!("{name} {:08x}\n", crc32c::crc32c(name.as_bytes()));
    let written = fs.create(Path::new("/CURRENT")).and_then(|file| file.write_at(current.as_bytes(), 0));
    written.map_err(|error| error.to_string())?;
    let mut state = StoreState::default();
    let stored = read_manifest(&fs, Path::new("/")).ok().flatten().map(|stored| stored.changes);
    for change in stored.into_iter().flatten().chain(decode_edit(bytes).into_iter().flatten()) {
        state.apply(change)?;
    }
    Ok(state)
}

fn files(fs: SimFs) -> Arc<Files> {
    let cache = CacheSettings { bytes_max: 1 << 20, open_files_max: 4 };
    Arc::new(Files {
        fs: Arc::new(fs),
        cache: Arc::new(Cache::new(cache)),
        tables_dir: "/tables".into(),
        blobs_dir: "/blobs".into(),
        graveyard: Graveyard::default(),
    })
}

/// Reads the bytes as a table.
fn table(bytes: &[u8]) -> Result<usize> {
    let files = files(device("/tables/000000000001.sst", bytes)?);
    let path = files.table_path(1);
    let meta = TableMeta::of_file(&*files.fs, &path, 1)?;
    walk_table(&Table::open(Arc::clone(&files.fs), &path, meta, &files.cache)?)
}

/// Reads the bytes as a blob file, using a pointer derived from the last bytes.
fn blob(bytes: &[u8]) -> Result<usize> {
    let files = files(device("/blobs/000000000001.blob", bytes)?);
    let meta = BlobFile::of_file(&*files.fs, &files.blob_path(1), 1)?;
    let number = |at: usize| {
        bytes.len().checked_sub(at).and_then(|at| bytes.get(at)).map_or(0, |&byte| u64::from(byte))
    };
    let pointer = BlobPointer { file: 1, offset: number(1), stored_bytes: number(2), value_bytes: number(3) };
    let blobs = BlobSet::new(&files, std::iter::once(meta));
    let value = blobs.read(&pointer.encode(), b"key", number(4), Access::Wait)?;
    Ok(value.map_or(0, |value| value.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::{Attributes, Batch, Durability, Parts, Settings, Store, SystemClock, TreeSettings};
    use kvorum_testkit::{corpus, fuzz_corpus};

    #[test]
    fn mutated_corpus_files_never_panic_a_reader() {
        for (target, run) in TARGETS {
            fuzz_corpus(target, &[0, 1, 0x7f, 0x80, 0xff], run);
        }
    }

    #[test]
    fn the_corpus_files_are_valid_inputs() {
        let first = |name| std::fs::read(corpus(name).join("whole")).expect("a file");
        assert!(wal(&first("wal")).expect("a log") > 10);
        assert!(record(&first("record")).expect("a batch") > 2);
        assert!(!manifest(&first("manifest")).expect("a manifest").trees.is_empty());
        assert!(table(&first("table")).expect("a table") > 10);
        assert!(walk_block(&first("block")).is_ok_and(|entries| entries > 2));
    }

    /// Regenerates the corpus: `cargo test -p kvorum-engine write_corpus -- --ignored`.
    #[test]
    #[ignore = "it writes into the repository"]
    fn write_corpus() {
        let fs = SimFs::new(7);
        let mut settings = Settings::default();
        (settings.memory_bytes, settings.write_buffer_bytes) = (1 << 20, Some(64 << 10));
        (settings.wal_segment_bytes, settings.blob_threshold_bytes) = (8 << 10, 64);
        (settings.compression, settings.background_threads) = (false, false);
        let parts = Parts::new(Arc::new(fs.clone()), Arc::new(SystemClock::new()));
        let store = Store::open("/store", settings, parts).unwrap();
        let tree = store.tree("tree", TreeSettings::with_history()).unwrap();
        let mut last = Vec::new();
        for version in 1..=20_u64 {
            let mut batch = Batch::new();
            let value = vec![version as u8; if version.is_multiple_of(7) { 100 } else { 5 }];
            batch.put(
                &tree,
                &version.to_be_bytes(),
                version,
                &value,
                Attributes { expires_at: Some(9), tag: 1 },
            );
            batch.delete(&tree, b"gone", version, Attributes::default());
            batch.note(&tree, version, b"note");
            last.clone_from(&batch.record);
            store.write(&batch, Durability::Synced).unwrap().wait().unwrap();
        }
        store.flush().unwrap();
        store.close().unwrap();
        let keep = |target: &str, bytes: &[u8]| {
            std::fs::create_dir_all(corpus(target)).unwrap();
            std::fs::write(corpus(target).join("whole"), bytes).unwrap();
        };
        for (path, _) in fs.files() {
            let mut bytes = fs.bytes(&path).unwrap();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            match path.extension().and_then(|end| end.to_str()) {
                Some("wal") if bytes.iter().any(|&byte| byte != 0) => {
                    bytes.truncate(bytes.iter().rposition(|&byte| byte != 0).unwrap() + 9);
                    keep("wal", &bytes);
                }
                Some("sst") => {
                    keep("table", &bytes);
                    keep("block", &raw_block(&path, &bytes));
                }
                Some("blob") => keep("blob", &bytes),
                _ if name.starts_with("MANIFEST") => keep("manifest", &bytes),
                _ => {}
            }
        }
        keep("record", &last);
    }

    /// Returns the first data block, decompressed.
    fn raw_block(path: &Path, bytes: &[u8]) -> Vec<u8> {
        let id = path.file_stem().unwrap().to_string_lossy().parse().unwrap();
        let found = (1..bytes.len()).find_map(|end| {
            let starts = [0, 4, 8, 12, 16, 20, 24, 28, 32];
            starts.into_iter().filter(|&start| start < end).find_map(|start| {
                crate::sst::open_block(path, id, start as u64, bytes[start..end].to_vec()).ok()
            })
        });
        found.expect("a block").to_vec()
    }
}
