//! `kvorum cli --rdb`: saves a snapshot of a server.

use super::connection::{Connection, Target};
use kvorum_engine::fs::{Fs as _, StdFs};
use std::io;
use std::path::Path;

/// Writes the snapshot to a file, or for `-` to standard output. An existing file is replaced only by a complete one.
pub(super) fn save(target: &Target, path: &Path) -> Result<(), String> {
    let mut connection = Connection::open(target, None)?;
    transfer(&mut connection, path)
        .map_err(|error| format!("cannot save a snapshot to {}: {error}", path.display()))
}

/// Requests a snapshot with `SYNC`, and writes it to `path`. A regular file is replaced atomically and durably; standard
/// output (`-`), links and devices are written directly.
fn transfer(connection: &mut Connection, path: &Path) -> io::Result<()> {
    // Releases of Redis that refuse this option send the snapshot nevertheless.
    connection.call(&["REPLCONF", "rdb-only", "1"])?;
    connection.send(b"SYNC\r\n")?;

    if path == Path::new("-") {
        return connection.copy_snapshot(&mut io::stdout().lock());
    }
    if path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return connection.copy_snapshot(&mut std::fs::File::create(path)?);
    }

    let directory = path.with_file_name(".");
    let mut file = tempfile::NamedTempFile::new_in(&directory)?;
    connection.copy_snapshot(&mut file)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    StdFs.sync_dir(&directory)
}
