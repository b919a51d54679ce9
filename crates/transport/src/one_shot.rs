//! Single calls between nodes that need not be peers, used for bootstrap and joining. Each call has its own
//! connection.

use crate::connect::{DialRequest, Established, IncomingConnection, dial};
use crate::connection::{Io, write_frames};
use crate::frame::{Decoder, Frame, Kind, Next};
use crate::handshake::Purpose;
use crate::sessions::Sessions;
use crate::types::{CallError, Channel, Identity, NotSent};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::OwnedSemaphorePermit;

/// Time limit for the answer to a call outside of a session.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

const READ_BYTES: usize = 64 << 10;

/// The progress of a call. It changes under a lock, so that a call that was abandoned is never sent
/// afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Waiting,
    Sent,
    GivenUp,
}

/// The nodes that a call may reach, apart from those without a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    OwnCluster,
    AnyCluster,
}

/// Makes a single call to the node at `address`. The call has a connection of its own. After `deadline` it fails as
/// `Lost` if sending had begun, and otherwise as `NotSent`.
pub(super) async fn ask(
    sessions: Arc<Sessions>,
    address: String,
    audience: Audience,
    channel: Channel,
    body: Bytes,
    deadline: Duration,
) -> Result<(Identity, Bytes), CallError> {
    if body.len() > sessions.settings.frame_bytes_max {
        return Err(NotSent::TooLarge.into());
    }

    let progress = Arc::new(Mutex::new(Progress::Waiting));
    let frame = Frame { kind: Kind::Call, channel, call: 1, body };
    let mut task = sessions.control.spawn(ask_now(
        Arc::clone(&sessions),
        address,
        audience,
        frame,
        Arc::clone(&progress),
    ));

    match tokio::time::timeout(deadline, &mut task).await {
        Ok(Ok(answer)) => answer,
        failed => {
            task.abort();
            let sent = std::mem::replace(&mut *progress.lock(), Progress::GivenUp) == Progress::Sent;
            let reason = if failed.is_err() { "timed out" } else { "this node is shutting down" };
            Err(if sent { CallError::Lost(reason.into()) } else { CallError::NotSent(reason.into()) })
        }
    }
}

/// Dials `address`, sends the call `frame`, and returns the other node's identity and its reply. Sends nothing if
/// `progress` shows that the caller has given up meanwhile.
async fn ask_now(
    sessions: Arc<Sessions>,
    address: String,
    audience: Audience,
    frame: Frame,
    progress: Arc<Mutex<Progress>>,
) -> Result<(Identity, Bytes), CallError> {
    let mut rules = sessions.rules();
    // The handshake compares the clusters only if both sides name one, so leaving this node's out admits any.
    if audience == Audience::AnyCluster {
        rules.identity.cluster = None;
    }

    let request = DialRequest { purpose: Purpose::Ask, session: 0, expected: None };
    let dialled = sessions.with_connect_timeout(dial(&rules, &address, request)).await;
    let Established { mut io, hello } = dialled.map_err(|reason| {
        // Calls for any cluster go to peers without a session, whose absence is logged already.
        if audience == Audience::OwnCluster {
            sessions.log_warning(&address, &reason);
        }
        CallError::NotSent(format!("{address}: {reason}"))
    })?;
    if audience == Audience::OwnCluster {
        sessions.clear_warning(&address);
    }

    // The lock decides between sending and giving up, so a call that was reported as not sent is never sent.
    {
        let mut progress = progress.lock();
        if *progress == Progress::GivenUp {
            return Err(CallError::NotSent("timed out".into()));
        }
        *progress = Progress::Sent;
    }

    let lost = |reason: String| CallError::Lost(format!("{address}: {reason}"));
    write(&mut *io, frame).await.map_err(lost)?;
    let answer = read(&mut *io, sessions.settings.frame_bytes_max).await.map_err(lost)?;

    match answer.kind {
        Kind::Answer => Ok((hello.identity, answer.body)),
        Kind::Refusal => Err(CallError::Refused(String::from_utf8_lossy(&answer.body).into_owned())),
        _ => Err(lost("it sent a frame that is not a reply".into())),
    }
}

/// Completes the handshake of an incoming connection, and serves a single call on it. `permit` counts the connection
/// against the limit on those outside a session, and is held until the reply has been sent.
pub(super) async fn serve(
    sessions: &Sessions,
    guest: IncomingConnection,
    permit: OwnedSemaphorePermit,
) -> Result<(), String> {
    let identity = guest.hello.identity.clone();
    let mut io = sessions.with_connect_timeout(guest.welcome()).await?;

    let bytes_max = sessions.settings.frame_bytes_max;
    let call = sessions.with_connect_timeout(read(&mut *io, bytes_max)).await?;
    if call.kind != Kind::Call {
        return Err("it sent no call".into());
    }

    let answer = sessions.handler.non_peer_call(&identity, call.channel, call.body);
    let answer = tokio::time::timeout(ANSWER_TIME_MAX, answer).await;
    let (kind, body) = match answer.unwrap_or_else(|_| Err("timed out while handling the call".into())) {
        Ok(body) if body.len() <= bytes_max => (Kind::Answer, body),
        Ok(_) => (Kind::Refusal, NotSent::TooLarge.to_string().into()),
        Err(text) => (Kind::Refusal, text.into()),
    };

    let frame = Frame { kind, channel: call.channel, call: call.call, body };
    sessions.with_connect_timeout(write(&mut *io, frame)).await?;
    drop(permit);
    Ok(())
}

async fn write(io: &mut dyn Io, frame: Frame) -> Result<(), String> {
    let mut io = io;
    let written = write_frames(&mut io, &mut vec![frame], &mut BytesMut::new()).await;
    written.map_err(|error| format!("write failed: {error}"))
}

/// Reads one frame with a body of at most `bytes_max` bytes, and discards any bytes read beyond it.
async fn read(io: &mut dyn Io, bytes_max: usize) -> Result<Frame, String> {
    let mut decoder = Decoder::new(bytes_max);
    let mut buffer = BytesMut::new();
    loop {
        match decoder.next(&mut buffer).map_err(|bad| bad.to_string())? {
            Next::Frame(frame) => return Ok(frame),
            Next::Wants(_) => buffer.reserve(READ_BYTES),
        }

        match io.read_buf(&mut buffer).await {
            Ok(0) => return Err("the connection ended".into()),
            Ok(_) => {}
            Err(error) => return Err(format!("read failed: {error}")),
        }
    }
}
