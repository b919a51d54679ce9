//! Restores elements that were popped for a client that disconnected before it received the reply.

use crate::blocking::waiter::{BlockedCommand, ParkedSession};
use bytes::Bytes;
use kvorum_model::{Args, BlockingCall, Reply, lookup};

/// Restores the elements that a command popped, then serves the next blocked clients.
pub(crate) fn put_back(mut parked: ParkedSession, mut reply: Reply) {
    let undo_command = undo_command(&parked.command, &reply);
    let mut messages = Vec::new();
    reply.take_messages(&mut messages);

    if let Some(words) = &undo_command {
        match execute(&mut parked, words) {
            Some(mut reply) if !reply.is_error() => reply.take_messages(&mut messages),
            _ => tracing::warn!("could not restore elements that were popped for a disconnected client"),
        }
    }

    for message in messages {
        parked.host.publish(message);
    }
    if let Some([_, key, ..]) = undo_command.as_deref() {
        parked.host.serve(key);
    }
}

/// Executes a command in the parked session, including any disk reads that it needs.
fn execute(parked: &mut ParkedSession, words: &[Bytes]) -> Option<Reply> {
    let spec = lookup(words.first()?)?;
    loop {
        let (reply, progress) = parked.execute(spec, words);
        if reply.is_some() {
            return reply;
        }

        // The command needs a disk read. Blocking this thread for it is acceptable, because the collection
        // was popped a moment ago and its data was in memory then.
        parked.session.resume(progress.blocked?.run());
    }
}

/// Returns the command that restores the elements in `reply`, or `None` if none were removed.
fn undo_command(command: &BlockedCommand, reply: &Reply) -> Option<Vec<Bytes>> {
    let words: Vec<&[u8]> = command.words.iter().map(Bytes::as_ref).collect();
    BlockingCall::undo(command.spec, Args::new(&words), reply)
}
