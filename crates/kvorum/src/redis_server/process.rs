//! `daemonize` and `pidfile`.

use std::fs::{self, File};
use std::io::{self, PipeWriter, Read as _, Write as _};
use std::path::PathBuf;

/// A server in the background, whose parent process waits until it has started.
pub(super) struct Daemon {
    parent: PipeWriter,
}

impl Daemon {
    /// Continues in a child process. The parent exits, with success only if the child gets to [`Daemon::detach`]. The
    /// program must not have started a thread yet.
    #[expect(unsafe_code, reason = "`fork` has no safe interface")]
    pub(super) fn start() -> io::Result<Daemon> {
        let (mut from_child, to_parent) = io::pipe()?;

        // SAFETY: the process has a single thread, so the child inherits no lock that another one holds.
        match unsafe { libc::fork() } {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                rustix::process::setsid()?;
                Ok(Daemon { parent: to_parent })
            }
            _ => {
                // With this end closed, the read fails as soon as the child exits without having written.
                drop(to_parent);
                let has_child_failed = from_child.read_exact(&mut [0]).is_err();
                std::process::exit(i32::from(has_child_failed))
            }
        }
    }

    /// Closes the standard streams, which were kept for the errors of the start, and lets the parent exit.
    pub(super) fn detach(mut self) -> io::Result<()> {
        let null = File::options().read(true).write(true).open("/dev/null")?;
        rustix::stdio::dup2_stdin(&null)?;
        rustix::stdio::dup2_stdout(&null)?;
        rustix::stdio::dup2_stderr(&null)?;

        // The server runs even if its parent has been killed meanwhile.
        _ = self.parent.write_all(&[0]);
        Ok(())
    }
}

/// A file with the id of this process, which is removed on drop.
pub(super) struct PidFile(PathBuf);

impl PidFile {
    /// As in Redis, a failure is only logged.
    pub(super) fn create(path: PathBuf) -> Option<PidFile> {
        if let Err(error) = fs::write(&path, format!("{}\n", std::process::id())) {
            tracing::warn!("cannot write {}: {error}", path.display());
            return None;
        }
        Some(PidFile(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The next start replaces a file that remains.
        _ = fs::remove_file(&self.0);
    }
}
