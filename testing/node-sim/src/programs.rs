//! Finds the built files that a simulation runs.

use kvorum_sim_machines::protocol::{MUTATIONS, REACHED};
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const GUEST: &str = "libkvorum_sim_preload.so";

/// The program under test, and the library that is preloaded into it.
#[derive(Debug, Clone)]
pub struct Programs {
    pub(crate) kvorum: PathBuf,
    pub(crate) guest: PathBuf,
}

impl Programs {
    /// Uses this build of `kvorum`, or else the one that was built together with the running program.
    pub fn find(kvorum: Option<&Path>) -> io::Result<Programs> {
        let own = std::env::current_exe()?;
        let not_built = |name| io::Error::other(format!("{name} was not built beside {}", own.display()));

        let kvorum = match kvorum {
            Some(path) => path
                .canonicalize()
                .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?,
            None => Some(own.with_file_name("kvorum"))
                .filter(|path| path.exists())
                .ok_or_else(|| not_built("kvorum"))?,
        };
        if !kvorum.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0) {
            return Err(io::Error::other(format!("{} is not an executable file", kvorum.display())));
        }

        let guest = own.ancestors().skip(1).find_map(newest_guest).ok_or_else(|| not_built(GUEST))?;
        Ok(Programs { kvorum, guest })
    }

    /// Returns the names of the points that the program can report. Only builds with debug assertions have any.
    pub fn points(&self) -> io::Result<BTreeSet<String>> {
        self.names_in(REACHED)
    }

    /// Returns the names of the bugs that can be switched on. Only builds with debug assertions have any.
    pub fn mutations(&self) -> io::Result<BTreeSet<String>> {
        self.names_in(MUTATIONS)
    }

    fn names_in(&self, directory: &str) -> io::Result<BTreeSet<String>> {
        let program = std::fs::read(&self.kvorum)?;
        let rests =
            memchr::memmem::find_iter(&program, directory).map(|start| &program[start + directory.len()..]);
        let names = rests.filter_map(|rest| str::from_utf8(&rest[..memchr::memchr(b';', rest)?]).ok());
        Ok(names.map(str::to_owned).collect())
    }
}

/// Returns the library that was built last, if this is the directory of a Cargo profile. Cargo leaves the library of a
/// dependency in a directory for each configuration in which it was built.
fn newest_guest(profile_directory: &Path) -> Option<PathBuf> {
    let builds = std::fs::read_dir(profile_directory.join("build/kvorum-sim-preload")).ok()?;
    let paths = builds.flatten().map(|build| build.path().join("out").join(GUEST));
    let with_times = paths.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)));
    with_times.max().map(|(_, path)| path)
}
