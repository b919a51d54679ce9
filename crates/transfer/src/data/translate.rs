//! Adapts the commands of an append-only file or a replication stream to the target.

use super::record::{Item, Namespace, Words};
use crate::error::printable;
use kvorum_model::{Args, Run, lookup, parse_i64, resolve};

/// Turns a command into an item, with its name in upper case. Returns `None` for commands that carry no data;
/// `SELECT` changes `namespace`.
pub(crate) fn interpret(namespace: &mut Namespace, mut words: Words) -> Option<Item> {
    words.first_mut()?.make_ascii_uppercase();
    let mut refusal = None;
    match words[0].as_slice() {
        b"SELECT" if words.len() == 2 => {
            *namespace = printable(&words[1]).into();
            return None;
        }
        b"MULTI" | b"EXEC" | b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" => return None,
        b"XADD" | b"XTRIM" => refusal = adapt_stream_options(&mut words),
        _ => {}
    }
    let namespace = namespace.clone();
    Some(match refusal.or_else(|| check(&words)) {
        Some(kind) => {
            Item::Unsupported { namespace, kind, key: words.into_iter().nth(1).unwrap_or_default() }
        }
        None => Item::Command(namespace, words),
    })
}

/// Describes a command that cannot be replayed.
fn check(words: &Words) -> Option<String> {
    if is_plain_set(words) {
        return None;
    }
    let slices: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    match resolve(Args::new(&slices)) {
        Ok(spec) if !matches!(spec.run, Run::Session(_)) || runs_outside_transactions(words) => None,
        Err(_) if lookup(slices[0]).is_some() => {
            Some(format!("command {} with invalid arguments", printable(slices[0])))
        }
        _ => Some(format!("command {}", printable(slices[0]))),
    }
}

/// Removes `KEEPREF`, which is the default behaviour, and describes any option that Kvorum lacks.
fn adapt_stream_options(words: &mut Words) -> Option<String> {
    let mut index = 2;
    loop {
        match words.get(index)?.to_ascii_uppercase().as_slice() {
            b"KEEPREF" => _ = words.remove(index),
            b"NOMKSTREAM" => index += 1,
            b"MAXLEN" | b"MINID" | b"LIMIT" => {
                index += 2 + usize::from(matches!(words.get(index + 1)?.as_slice(), b"=" | b"~"))
            }
            option @ (b"DELREF" | b"ACKED" | b"IDMP" | b"IDMPAUTO") => {
                return Some(format!("command {} with {}", printable(&words[0]), printable(option)));
            }
            _ => return None,
        }
    }
}

pub(crate) fn is_plain_set(words: &Words) -> bool {
    words.len() == 3 && words[0] == b"SET"
}

/// Returns the namespace that `MOVE` or `COPY … DB` writes to.
pub(crate) fn other_namespace(words: &Words) -> Option<Namespace> {
    let name = match words[0].as_slice() {
        b"MOVE" => words.get(2),
        b"COPY" => words.iter().skip(3).skip_while(|word| !word.eq_ignore_ascii_case(b"DB")).nth(1),
        _ => None,
    };
    Some(printable(name?).into())
}

/// Returns whether a command is sent by itself. Repeating such a command at once changes nothing.
pub(crate) fn runs_outside_transactions(words: &Words) -> bool {
    matches!(words[0].as_slice(), b"FUNCTION" | b"SCRIPT") || other_namespace(words).is_some()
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

/// Returns the index of a command's absolute expiry time, and its unit in milliseconds.
fn expiry_argument(words: &Words) -> Option<(usize, u64)> {
    let first_option = match words[0].as_slice() {
        b"PEXPIREAT" | b"HPEXPIREAT" => return Some((2, 1)),
        b"EXPIREAT" | b"HEXPIREAT" => return Some((2, 1000)),
        b"HSETEX" | b"HGETEX" | b"GETEX" => 2,
        b"SET" => 3,
        b"RESTORE" => 4,
        b"MSETEX" => usize::try_from(parse_i64(words.get(1)?)?).ok()?.checked_add(1)?.checked_mul(2)?,
        _ => return None,
    };
    let mut options = words.iter().enumerate().skip(first_option);
    loop {
        let (index, word) = options.next()?;
        match word.to_ascii_uppercase().as_slice() {
            b"PXAT" => return Some((index + 1, 1)),
            b"EXAT" => return Some((index + 1, 1000)),
            b"ABSTTL" => return Some((2, 1)),
            b"FIELDS" => return None,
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
            ("XADD s IDMP p i 1-1 f v", "command XADD with IDMP"),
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
