//! Restores elements that were popped for a client that disconnected before it received the reply.

use crate::waiter::{Lent, WaitingCommand};
use bytes::Bytes;
use kvorum_model::{Args, Reply, lookup};
use kvorum_node::Request;

/// Restores the elements that a command popped, then serves the next blocked clients.
pub(crate) fn put_back(mut lent: Lent, mut reply: Reply) {
    let (undoing, mut messages) = (undoing(&lent.command, &reply), Vec::new());
    reply.take_messages(&mut messages);
    if let Some(words) = &undoing {
        match execute(&mut lent, words) {
            Some(mut reply) if !reply.is_error() => reply.take_messages(&mut messages),
            _ => tracing::warn!("elements were taken for a client that is gone, and could not be put back"),
        }
    }
    messages.into_iter().for_each(|message| lent.host.publish(message));
    if let Some([_, key, ..]) = undoing.as_deref() {
        lent.host.serve(key);
    }
}

fn execute(lent: &mut Lent, words: &[Bytes]) -> Option<Reply> {
    let words: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
    let request =
        Request { namespace: lent.command.namespace, spec: lookup(words.first()?)?, args: Args::new(&words) };
    let mut replies = Vec::with_capacity(1);
    loop {
        let progress = lent.host.node().execute(&mut lent.session, &[request], &mut replies);
        if let Some(reply) = replies.pop() {
            return Some(reply);
        }
        // Reading inline is acceptable here: the data was in memory a moment ago.
        lent.session.resume(progress.blocked?.run());
    }
}

/// Whether [`undoing`] can reverse a command with this name.
pub(crate) fn can_undo(name: &str) -> bool {
    matches!(name, "blpop" | "brpop" | "blmpop" | "bzpopmin" | "bzpopmax" | "bzmpop")
}

/// Returns the command that restores the elements in `reply`, or `None` if none were removed.
pub(crate) fn undoing(command: &WaitingCommand, reply: &Reply) -> Option<Vec<Bytes>> {
    let reply = if let Reply::Publishing(publishing) = reply { &publishing.reply } else { reply };
    let Reply::Array(parts) = reply else { return None };
    let (Reply::Bulk(key), taken) = parts.split_first()? else { return None };
    let bulk = |part: &Reply| match part {
        Reply::Bulk(bytes) => Some(bytes.clone()),
        Reply::Double(score) => Some(Bytes::from(score.to_string())),
        _ => None,
    };
    let (name, mut all) = match (command.spec.name, taken) {
        ("blpop", [element]) => ("LPUSH", vec![bulk(element)?]),
        ("brpop", [element]) => ("RPUSH", vec![bulk(element)?]),
        ("blmpop", [Reply::Array(elements)]) => {
            // The direction follows the keys, one of which may be named "left".
            let keys: usize = std::str::from_utf8(command.words.get(2)?).ok()?.parse().ok()?;
            let is_left = command.words.get(keys.checked_add(3)?)?.eq_ignore_ascii_case(b"LEFT");
            (if is_left { "LPUSH" } else { "RPUSH" }, elements.iter().map(bulk).collect::<Option<_>>()?)
        }
        ("bzpopmin" | "bzpopmax", [member, score]) => ("ZADD", vec![bulk(member)?, bulk(score)?]),
        ("bzmpop", [Reply::Array(pairs)]) => {
            let both = pairs.iter().flat_map(|pair| match pair {
                Reply::Array(pair) => pair.iter().map(bulk).collect(),
                _ => vec![None],
            });
            ("ZADD", both.collect::<Option<_>>()?)
        }
        _ => return None,
    };
    // The last element popped must be pushed first, and `ZADD` expects each score before its member.
    all.reverse();
    Some([Bytes::from_static(name.as_bytes()), key.clone()].into_iter().chain(all).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_node::NamespaceId;

    #[test]
    fn what_was_taken_is_added_again_at_the_same_end() {
        let array = |parts: &[&'static str]| Reply::Array(parts.iter().copied().map(Reply::text).collect());
        let all = |key, rest| Reply::Array(vec![Reply::text(key), rest]);
        let scored = |member, score| Reply::Array(vec![Reply::text(member), Reply::Double(score)]);
        for (line, reply, expected) in [
            ("BLPOP a k 0", array(&["k", "1"]), "LPUSH k 1"),
            ("BRPOP k 0", array(&["k", "1"]), "RPUSH k 1"),
            ("BLMPOP 0 1 k left COUNT 2", all("k", array(&["1", "2"])), "LPUSH k 2 1"),
            ("BLMPOP 0 1 k RIGHT COUNT 2", all("k", array(&["1", "2"])), "RPUSH k 2 1"),
            ("BLMPOP 0 1 left RIGHT", all("left", array(&["1"])), "RPUSH left 1"),
            (
                "BZPOPMIN z 0",
                Reply::Array(vec![Reply::text("z"), Reply::text("a"), Reply::Double(0.1)]),
                "ZADD z 0.1 a",
            ),
            (
                "BZMPOP 0 1 z MIN COUNT 2",
                all("z", Reply::Array(vec![scored("a", f64::NEG_INFINITY), scored("b", 2.0)])),
                "ZADD z 2 b -inf a",
            ),
            ("BLMOVE k l LEFT LEFT 0", Reply::text("1"), ""),
        ] {
            let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            let (spec, namespace) = (lookup(&words[0]).unwrap(), NamespaceId::ZERO);
            let undone =
                undoing(&WaitingCommand { spec, namespace, words }, &reply).unwrap_or_default().join(&b' ');
            assert_eq!(String::from_utf8(undone).unwrap(), expected);
        }
    }
}
