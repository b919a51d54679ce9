//! The addresses of the other nodes, in a text file beside the store. A node whose store cannot be
//! opened needs them to find its cluster again.

use kvorum_catalog::Result;
use kvorum_catalog::files::failed;
use kvorum_engine::fs::{Fs, replace_file};
use kvorum_execute::settings::{Bootstrap, ClusterSettings};
use std::collections::BTreeSet;
use std::path::Path;

pub(crate) const FILE: &str = "PEERS";

/// The maximum size of the `PEERS` file: enough for the largest possible cluster with the longest addresses.
const BYTES_MAX: usize = 256 << 10;

/// Returns the addresses in the file and in the settings. The result is empty if the file is missing, because
/// the store has then never had peers.
pub(crate) fn read(fs: &dyn Fs, dir: &Path, settings: &ClusterSettings) -> Vec<String> {
    let Some(mut addresses) = read_from(fs, &dir.join(FILE)) else { return Vec::new() };
    match &settings.bootstrap {
        Bootstrap::Alone | Bootstrap::FromStore => {}
        Bootstrap::Join(address) => {
            addresses.insert(address.clone());
        }
        Bootstrap::Peers(peers) => {
            let others = peers.iter().filter(|(name, _)| *name != settings.name);
            addresses.extend(others.map(|(_, address)| address.clone()));
        }
    }
    addresses.into_iter().collect()
}

/// Returns the addresses in a file that [`write_to`] has written, or `None` if it cannot be opened.
pub(crate) fn read_from(fs: &dyn Fs, path: &Path) -> Option<BTreeSet<String>> {
    let mut bytes = vec![0; BYTES_MAX];
    let writable = false;
    let length = fs.open(path, writable).ok()?.read_at(&mut bytes, 0).unwrap_or(0);
    bytes.truncate(length);
    Some(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect())
}

/// Writes the file, or removes it if there are no other nodes. Blocks.
pub(crate) fn write(fs: &dyn Fs, dir: &Path, addresses: &[String]) -> Result<()> {
    let path = dir.join(FILE);
    if addresses.is_empty() {
        return match fs.remove(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(failed("remove", &path, error)),
            _ => Ok(()),
        };
    }
    write_to(fs, &path, addresses)
}

/// Replaces a file with a list of addresses. Blocks.
pub(crate) fn write_to(fs: &dyn Fs, path: &Path, addresses: &[String]) -> Result<()> {
    Ok(replace_file(fs, path, (addresses.join("\n") + "\n").as_bytes())?)
}
