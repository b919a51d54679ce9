//! The real process behind a simulated one.

use crate::protocol::{self, Launch, Report, Turn};
use std::io::{self, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

/// The real time after which a turn is taken to be an endless loop.
const TURN_MAX: Duration = Duration::from_secs(120);

/// The lowest limit that is usual, since a process cannot raise its own.
const OPEN_FILES_MAX: libc::rlim_t = 1024;

pub(crate) struct Child {
    process: std::process::Child,
    channel: BufReader<UnixStream>,
}

impl Child {
    /// Starts a process in `directory`. It does nothing before its first turn.
    pub(crate) fn start(
        mut command: Command,
        guest: &Path,
        directory: &Path,
        launch: &Launch,
    ) -> io::Result<Child> {
        let (channel, theirs) = UnixStream::pair()?;
        channel.set_read_timeout(Some(TURN_MAX))?;
        // Neither the caller's environment nor the program's location may influence the run.
        command.arg0("program").env_clear().env("LD_PRELOAD", guest).env("TZ", "UTC").current_dir(directory);
        #[expect(unsafe_code, reason = "the standard library has no other way to set these for a child")]
        // SAFETY: the function makes only system calls that are safe after `fork`.
        unsafe {
            command.pre_exec(fix_limits);
        }
        let process = command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).spawn()?;
        let child = Child { process, channel: BufReader::new(channel) };
        protocol::send(child.channel.get_ref(), launch)?;
        Ok(child)
    }

    /// Runs one turn. Fails if the process dies during it, or does not end it.
    pub(crate) fn run(&mut self, turn: &Turn) -> io::Result<Report> {
        protocol::send(self.channel.get_ref(), turn)?;
        protocol::receive(&mut self.channel)
    }

    pub(crate) fn wait(&mut self) -> io::Result<ExitStatus> {
        self.process.wait()
    }
}

/// Replaces the umask and the limit on open files, which the program would otherwise inherit and act on.
#[expect(unsafe_code, reason = "the standard library has neither function")]
fn fix_limits() -> io::Result<()> {
    let limit = libc::rlimit { rlim_cur: OPEN_FILES_MAX, rlim_max: OPEN_FILES_MAX };
    // SAFETY: `umask` has no preconditions, and `setrlimit` only reads `limit`.
    let status = unsafe {
        libc::umask(0o022);
        libc::setrlimit(libc::RLIMIT_NOFILE, &limit)
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

impl Drop for Child {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
