//! The socket in the work directory through which `--switch` reaches the running migration.
//!
//! The request has the options of the switch. The reply is `+`, `?` if some keys were not compared, or `-`, followed by
//! a report.

use super::options::SwitchOptions;
use super::state::State;
use crate::clock;
use crate::error::{Context as _, Result, fail};
use crate::state::remove_if_present;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

const SOCKET: &str = "switch.sock";
const REPORT_BYTES_MAX: u64 = 64 << 10;

/// How long a migration that was started just before the switch may take to create its socket.
const STARTS_WITHIN: Duration = Duration::from_secs(10);

type EncodedOptions = [u8; 5];

fn encode(options: SwitchOptions) -> EncodedOptions {
    let [low, high] = options.pause_seconds.to_le_bytes();
    [low, high, options.leave_open.into(), options.close_all.into(), options.allow_empty.into()]
}

fn decode([low, high, leave_open, close_all, allow_empty]: EncodedOptions) -> SwitchOptions {
    SwitchOptions {
        pause_seconds: u16::from_le_bytes([low, high]),
        leave_open: leave_open != 0,
        close_all: close_all != 0,
        allow_empty: allow_empty != 0,
    }
}

/// Asks the migration that uses `directory` to switch as soon as it follows its source. Returns its report, and
/// whether all keys were compared.
///
/// # Errors
/// Fails if no migration is running, or if it does not switch.
pub fn request_switch(directory: &Path, options: SwitchOptions) -> Result<(String, bool)> {
    let began = clock::now();
    let mut stream = loop {
        match UnixStream::connect(directory.join(SOCKET)) {
            Err(_) if began.elapsed() < STARTS_WITHIN => clock::pause(Duration::from_millis(50)),
            result => {
                break result.context(format_args!(
                    "no migration is running in {} (see its output, or --work-dir)",
                    directory.display()
                ))?;
            }
        }
    };

    let mut reply = String::new();
    // A broken connection leaves the reply empty.
    let _ = stream
        .write_all(&encode(options))
        .and_then(|()| stream.take(REPORT_BYTES_MAX).read_to_string(&mut reply));

    // The reply begins with `+` for a switch, `?` for a switch that has not compared all keys, or `-` for none.
    match reply.split_at_checked(1) {
        Some((mark @ ("+" | "?"), report)) => Ok((report.to_owned(), mark == "+")),
        Some((_, why)) => fail!("{why}"),
        None => fail!(
            "the migration has stopped: see its output, and start it again to learn whether it has switched; if not, that reopens the source, and CLIENT UNPAUSE ends any pause"
        ),
    }
}

pub(super) struct Control(UnixListener);

pub(super) struct Request {
    stream: UnixStream,
    pub(super) options: SwitchOptions,
}

impl Control {
    /// Creates the socket for switch requests, in place of one that an earlier run has left. The caller must hold the
    /// lock of the directory, so that no running migration owns that socket.
    pub(super) fn listen(directory: &Path) -> Result<Control> {
        let path = directory.join(SOCKET);
        remove_if_present(&path)?;

        let listener = UnixListener::bind(&path)
            .context(format_args!("cannot create {} (see --work-dir)", path.display()))?;
        listener.set_nonblocking(true)?;
        Ok(Control(listener))
    }

    /// Returns a waiting request. Broken and cancelled ones are dropped.
    pub(super) fn poll(&self) -> Option<Request> {
        let (mut stream, _) = self.0.accept().ok()?;
        // After the request, the stream must not block, so that `is_waiting` can probe it.
        let mut options = EncodedOptions::default();
        stream.set_nonblocking(false).and_then(|()| stream.set_read_timeout(Some(STARTS_WITHIN))).ok()?;
        stream.read_exact(&mut options).and_then(|()| stream.set_nonblocking(true)).ok()?;

        let request = Request { stream, options: decode(options) };
        request.is_waiting().then_some(request)
    }
}

impl Request {
    /// Returns whether the requester is still connected. It sends nothing more, so a read would block until it hangs up.
    pub(super) fn is_waiting(&self) -> bool {
        (&self.stream).read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    /// Sends the report, after `+` for a switch, `?` for a switch that has not compared all keys, or `-` for none.
    pub(super) fn reply(mut self, state: &State, report: &str) {
        let mark = match (state.is_switched(), state.uncompared) {
            (false, _) => '-',
            (true, 0) => '+',
            _ => '?',
        };
        // The migration also prints the report, in case the requester has gone.
        let _ = write!(self.stream, "{mark}{report}");
    }
}
