//! Adapts the commands of an append-only file or a replication stream to the target.

use super::record::{Index, Item, Namespace, Words};
use crate::error::printable;
use kvorum_model::{Args, Run, lookup, parse_i64, resolve};

/// The limit of the target for one command.
const WORDS_MAX: usize = 1 << 20;

/// Turns a command into an item, after [`adapt`].
pub(crate) fn interpret(namespace: &mut Namespace, mut words: Words) -> Option<Item> {
    Some(match adapt(namespace, &mut words)? {
        Ok(()) => Item::Command(namespace.clone(), words),
        Err(kind) => change_of_index(namespace, &words).unwrap_or_else(|| Item::Unsupported {
            namespace: namespace.clone(),
            kind,
            key: shown_key(&words),
        }),
    })
}

/// Returns the item for a command that creates an index, or drops one and keeps its documents. Redis logs these commands
/// under the names that contain `IF`, and logs the deletions of documents separately.
fn change_of_index(namespace: &Namespace, words: &Words) -> Option<Item> {
    let [command, name, arguments @ ..] = &words[..] else { return None };
    let keeps_documents = match arguments {
        [] => matches!(command.as_slice(), b"FT.DROPINDEX" | b"FT._DROPINDEXIFX"),
        [option] => option.eq_ignore_ascii_case(b"KEEPDOCS") || option == b"_FORCEKEEPDOCS",
        _ => false,
    };

    match command.as_slice() {
        b"FT.CREATE" | b"FT._CREATEIFNX" => {
            let arguments = arguments.iter().map(|word| String::from_utf8(word.clone()).ok());
            let arguments = arguments.collect::<Option<_>>()?;
            Some(Item::Index(Index { namespace: namespace.clone(), name: name.clone(), arguments }))
        }
        b"FT.DROPINDEX" | b"FT._DROPINDEXIFX" | b"FT.DROP" | b"FT._DROPIFX" if keeps_documents => {
            Some(Item::DroppedIndex(namespace.clone(), name.clone()))
        }
        _ => None,
    }
}

/// Rewrites a command for the target, with its name in upper case, or describes why that is impossible. Returns `None`
/// for commands that carry no data; `SELECT` changes `namespace`.
pub(crate) fn adapt(namespace: &mut Namespace, words: &mut Words) -> Option<Result<(), String>> {
    words.first_mut()?.make_ascii_uppercase();
    let mut refusal = None;
    match words[0].as_slice() {
        b"SELECT" if words.len() == 2 => {
            *namespace = printable(&words[1]).into();
            return None;
        }
        b"MULTI" | b"EXEC" | b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" => return None,
        // Only `XADD … IDMP`, which Kvorum lacks, could use what these record.
        b"XCFGSET" | b"XIDMPRECORD" => return None,
        _ if words.len() > WORDS_MAX => {
            refusal = Some(format!("command with more than {WORDS_MAX} arguments"));
        }
        b"XADD" | b"XTRIM" => refusal = adapt_stream_options(words),
        _ => {}
    }

    let refusal = refusal.or_else(|| describe_if_unreplayable(words));
    Some(refusal.map_or(Ok(()), Err))
}

/// Returns whether a primary also sends this command when keys and fields expire.
pub(crate) fn may_be_expiration(words: &Words) -> bool {
    matches!(words[0].as_slice(), b"DEL" | b"UNLINK" | b"HDEL")
}

/// Returns whether a command is known to begin with a key. Only the arguments of such commands are ever shown,
/// because those of `AUTH`, `CONFIG`, `MIGRATE` or a misspelled command can be passwords.
fn begins_with_key(words: &Words) -> bool {
    match lookup(&words[0]) {
        Some(spec) => spec.first_key == 1,
        // Modules name their commands like `TS.ADD`.
        None => words[0].contains(&b'.') && words[0].iter().all(is_name_byte),
    }
}

fn is_name_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(byte)
}

/// Returns a command's name. A whole line in quotes is one word, so anything after the name is left out.
fn shown_name(words: &Words) -> String {
    let length = words[0].iter().take_while(|byte| is_name_byte(byte)).count();
    printable(&words[0][..length]) + if length < words[0].len() { "…" } else { "" }
}

/// Returns the key that a message about a command may name.
pub(crate) fn shown_key(words: &Words) -> Option<Vec<u8>> {
    words.get(1).filter(|_| begins_with_key(words)).cloned()
}

/// Returns the length of the longest key that a command may store, or 0 if there is none. Keys that it only reads or
/// deletes are left out, because the target treats such a key as missing if it is too long.
pub(crate) fn longest_stored_key(words: &Words) -> usize {
    let slices: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let args = Args::new(&slices);
    let Ok(spec) = resolve(args) else { return 0 };

    let may_store = |access: &[&str]| access.iter().any(|flag| matches!(*flag, "RW" | "OW"));
    let stored = spec.keys_with_access(args).filter(|(access, _)| may_store(access));
    stored.map(|(_, key)| key.len()).max().unwrap_or(0)
}

/// Returns a command as a message may show it.
pub(crate) fn shown_command(words: &Words) -> String {
    if begins_with_key(words) { printable(&words.join(&b' ')) } else { shown_name(words) + " …" }
}

/// Returns a description of a command that the target cannot replay, or `None` if it can. It cannot replay unknown
/// commands, invalid arguments, and most commands that concern the session.
fn describe_if_unreplayable(words: &Words) -> Option<String> {
    // Plain assignments such as `SET key value` are always supported, so they need no lookup.
    if assignment_name(words).is_some() {
        return None;
    }

    let slices: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    match resolve(Args::new(&slices)) {
        // Of the session commands, only those that the replayer sends outside its transactions can be replayed.
        Ok(spec) if !matches!(spec.run, Run::Session(_)) || runs_outside_transactions(words) => None,
        Err(_) if lookup(slices[0]).is_some() => {
            Some(format!("command {} with invalid arguments", shown_name(words)))
        }
        _ => Some(format!("command {}", shown_name(words))),
    }
}

/// Removes the options of `XADD` or `XTRIM` that have no effect on a replica. Returns a description of the first option
/// that Kvorum lacks, or `None` if there is none.
fn adapt_stream_options(words: &mut Words) -> Option<String> {
    // The options follow the name and the key. The first word that is no option, such as the entry's id, ends them.
    let mut index = 2;
    let mut is_exact = true;
    loop {
        match words.get(index)?.to_ascii_uppercase().as_slice() {
            b"KEEPREF" => _ = words.remove(index),
            b"NOMKSTREAM" => index += 1,
            // A primary replaces `~` with the exact result, which leaves `LIMIT` without a purpose.
            b"LIMIT" if is_exact && index + 2 <= words.len() => _ = words.drain(index..index + 2),
            // A primary logs only the entries that were not duplicates, and gives them an explicit id instead of `*`.
            b"IDMP" if words.get(index + 3).is_some_and(|id| id != b"*") => _ = words.drain(index..index + 3),
            b"IDMPAUTO" if words.get(index + 2).is_some_and(|id| id != b"*") => {
                _ = words.drain(index..index + 2);
            }
            b"MAXLEN" | b"MINID" | b"LIMIT" => {
                is_exact &= words.get(index + 1)? != b"~";
                index += 2 + usize::from(matches!(words.get(index + 1)?.as_slice(), b"=" | b"~"));
            }
            option @ (b"DELREF" | b"ACKED" | b"IDMP" | b"IDMPAUTO") => {
                return Some(format!("command {} with {}", printable(&words[0]), printable(option)));
            }
            _ => return None,
        }
    }
}

/// Returns the name of a command that only assigns to one key. A sequence of such commands with the same name can
/// be repeated from any point, with the same result and the same errors.
pub(crate) fn assignment_name(words: &Words) -> Option<&'static str> {
    match (words[0].as_slice(), words.len()) {
        (b"SET", 3) => Some("SET"),
        (b"HSET" | b"HMSET", 4..) => Some("HSET"),
        (b"SADD", 3..) => Some("SADD"),
        // Options such as INCR precede the first score.
        (b"ZADD", 4..) if !words[2].first()?.is_ascii_alphabetic() => Some("ZADD"),
        _ => None,
    }
}

/// Returns the namespace that `MOVE` or `COPY … DB` writes to.
pub(crate) fn other_namespace(words: &Words) -> Option<Namespace> {
    let index = other_namespace_index(words)?;
    Some(printable(&words[index]).into())
}

/// Makes `MOVE` or `COPY … DB` write to `namespace`. Other commands stay as they are.
pub(crate) fn replace_other_namespace(words: &mut Words, namespace: &str) {
    if let Some(index) = other_namespace_index(words) {
        words[index] = namespace.as_bytes().to_vec();
    }
}

/// Returns the index of the argument that names the namespace which `MOVE` or `COPY … DB` writes to.
fn other_namespace_index(words: &Words) -> Option<usize> {
    match words[0].as_slice() {
        b"MOVE" => (words.len() > 2).then_some(2),
        b"COPY" => (4..words.len()).find(|index| words[index - 1].eq_ignore_ascii_case(b"DB")),
        _ => None,
    }
}

/// Returns whether a command is sent by itself. Repeating such a command at once changes nothing.
pub(crate) fn runs_outside_transactions(words: &Words) -> bool {
    matches!(words[0].as_slice(), b"FUNCTION" | b"SCRIPT") || other_namespace(words).is_some()
}

/// Returns whether a command can delete keys of its namespace that it does not name.
pub(crate) fn may_flush(words: &Words) -> bool {
    matches!(words[0].as_slice(), b"FLUSHDB" | b"EVAL" | b"EVALSHA" | b"FCALL")
}

/// Raises a command's absolute expiry time to `floor`, so that its key survives while expiry is held.
pub(crate) fn delay_expiry(words: &mut Words, floor: u64) {
    let Some((index, unit_ms)) = expiry_argument(words) else { return };
    let floor = floor.div_ceil(unit_ms);
    if let Some(word) = words.get_mut(index)
        && parse_i64(word).is_some_and(|at| at > 0 && at.cast_unsigned() < floor)
    {
        *word = floor.to_string().into_bytes();
    }
}

/// Returns the index of a command's absolute expiry time, and its unit in milliseconds. Returns `None` if the command has
/// no such time.
fn expiry_argument(words: &Words) -> Option<(usize, u64)> {
    let first_option = match words[0].as_slice() {
        b"PEXPIREAT" | b"HPEXPIREAT" => return Some((2, 1)),
        b"EXPIREAT" | b"HEXPIREAT" => return Some((2, 1000)),
        b"HSETEX" | b"HGETEX" | b"GETEX" => 2,
        b"SET" => 3,
        b"RESTORE" => 4,
        // The options follow the name, the number of keys, and that many pairs of key and value.
        b"MSETEX" => usize::try_from(parse_i64(words.get(1)?)?).ok()?.checked_add(1)?.checked_mul(2)?,
        _ => return None,
    };

    let mut options = words.iter().enumerate().skip(first_option);
    loop {
        let (index, word) = options.next()?;
        match word.to_ascii_uppercase().as_slice() {
            b"PXAT" => return Some((index + 1, 1)),
            b"EXAT" => return Some((index + 1, 1000)),
            // This option of `RESTORE` makes its time to live, the word at index 2, an absolute time.
            b"ABSTTL" => return Some((2, 1)),
            b"FIELDS" => return None,
            // Skip the value to compare with, which could look like an option.
            b"IFEQ" | b"IFNE" => _ = options.next(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_rewritten_and_data_that_resembles_them_is_not() {
        for (command, expected) in [
            ("set k v pxat 5", "SET k v pxat 9000"),
            ("SET PXAT 5", "SET PXAT 5"),
            ("PEXPIREAT k 9001", "PEXPIREAT k 9001"),
            ("MSETEX 1 PXAT 5 EXAT 5", "MSETEX 1 PXAT 5 EXAT 9"),
            ("HSETEX h FIELDS 1 PXAT 5", "HSETEX h FIELDS 1 PXAT 5"),
            ("RESTORE k 0 x ABSTTL", "RESTORE k 0 x ABSTTL"),
            ("RESTORE k 5 x ABSTTL", "RESTORE k 9000 x ABSTTL"),
            ("XADD s MAXLEN = 1 KEEPREF 1-1 KEEPREF IDMP", "XADD s MAXLEN = 1 1-1 KEEPREF IDMP"),
            ("XADD s IDMP p i * f v", "command XADD with IDMP"),
            ("XADD s IDMP p i MAXLEN = 9 LIMIT 5 1-1 f v", "XADD s MAXLEN = 9 1-1 f v"),
            ("XTRIM s MAXLEN ~ 9 LIMIT 5", "XTRIM s MAXLEN ~ 9 LIMIT 5"),
            ("SHUTDOWN", "command SHUTDOWN"),
        ] {
            let found = match interpret(&mut "0".into(), command.split(' ').map(Vec::from).collect()) {
                Some(Item::Command(_, mut words)) => {
                    delay_expiry(&mut words, 9000);
                    printable(&words.join(&b' '))
                }
                Some(Item::Unsupported { kind, .. }) => kind,
                _ => panic!("{command} was ignored"),
            };
            assert_eq!(found, expected);
        }
    }
}
