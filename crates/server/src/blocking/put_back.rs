//! Restores elements that were popped for a client that disconnected before it received the reply.

use crate::blocking::waiter::{BlockedCommand, ParkedSession};
use bytes::Bytes;
use kvorum_model::{Args, BlockingCall, Cause, ErrorReply, Reply, lookup};

/// Calls the command `ARGV[1]` with the further arguments in parts, because `unpack` returns only a few thousand values.
/// The parts have an even length, which keeps each score with its member.
const PUSH_WITHOUT_LIMIT: &str = "#!lua flags=allow-oom
for first = 2, #ARGV, 1000 do
    redis.call(ARGV[1], KEYS[1], unpack(ARGV, first, math.min(first + 999, #ARGV)))
end";

/// Restores the elements in `reply`, which a blocking command popped for a client that has gone. Then publishes the
/// notifications of both the pop and the push, and serves the next clients that are blocked on the key.
pub(crate) fn put_back(mut parked: ParkedSession, mut reply: Reply) {
    let undo_command = undo_command(&parked.command, &reply);
    let mut messages = Vec::new();
    reply.take_messages(&mut messages);

    if let Some(words) = &undo_command {
        let mut pushed = execute(&mut parked, words);
        // If the push has failed for lack of space, repeat it as a script that is exempt from that limit.
        let error = pushed.as_ref().and_then(Reply::error);
        if let Some(script) = error.and_then(|error| replacement_if_full(words, error)) {
            // The user needs no permission for the commands that undo its pop.
            parked.session.rules = None;
            pushed = execute(&mut parked, &script);
        }

        match pushed {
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

/// Returns a replacement for the command `push`, if that has failed with `error` for lack of space: an `EVAL` that runs
/// the same command with the flag `allow-oom`. A full namespace or disk accepts a pop, so it must also accept the push
/// that undoes it.
pub(super) fn replacement_if_full(push: &[Bytes], error: &ErrorReply) -> Option<Vec<Bytes>> {
    let [command, key, arguments @ ..] = push else { return None };
    if !matches!(error.cause(), Cause::NamespaceFull | Cause::DiskFull) {
        return None;
    }

    let mut words = Vec::from(["EVAL", PUSH_WITHOUT_LIMIT, "1"].map(Bytes::from));
    words.extend([key.clone(), command.clone()]);
    words.extend_from_slice(arguments);
    Some(words)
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
