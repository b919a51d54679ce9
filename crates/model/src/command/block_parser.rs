//! Takes a [block](super::block) apart again.

use super::block::function_in_block;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::number::parse_u64;
use crate::resolve;
use crate::spec::{CommandSpec, DataFn};

/// Returns the commands of a block (the internal command for a whole small transaction), each with its specification,
/// its function and its words.
///
/// # Errors
/// Fails if the words were not built by [`as_block`](crate::as_block).
pub fn commands_of_block(
    block: Args<'_>,
) -> Result<Vec<(&'static CommandSpec, DataFn, Args<'_>)>, ErrorReply> {
    let (_keys, mut rest) = split_counted(block.from(1))?;
    let mut commands = Vec::new();
    while !rest.is_empty() {
        let (words, following) = split_counted(rest)?;
        rest = following;

        let args = Args::new(words);
        let spec = resolve(args)?;
        let run = function_in_block(spec, args).ok_or_else(ErrorReply::syntax)?;
        commands.push((spec, run, args));
    }

    Ok(commands)
}

type Words<'r> = &'r [&'r [u8]];

/// Splits words that begin with a number into that many words and the rest.
fn split_counted(words: Words<'_>) -> Result<(Words<'_>, Words<'_>), ErrorReply> {
    let (count, rest) = words.split_first().ok_or_else(ErrorReply::syntax)?;
    let count = parse_u64(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    count.and_then(|count| rest.split_at_checked(count)).ok_or_else(ErrorReply::syntax)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{as_block, resolve_forwarded};

    #[test]
    fn a_block_names_its_keys_and_yields_its_commands() {
        let lines: [&[&[u8]]; 2] = [&[b"INCR", b"a"], &[b"DEL", b"b", b"c"]];
        let commands = lines.map(|words| (resolve(Args::new(words)).unwrap(), Args::new(words)));
        let (spec, words) = as_block(&commands.into_iter());
        let block = Args::new(&words);
        assert!(resolve(block).is_err() && resolve_forwarded(block).unwrap().is_block());
        assert!(spec.keys_of(block).eq([b"a", b"b", b"c"]));
        assert!(commands_of_block(block).unwrap().iter().map(|(_, _, args)| args.words()).eq(lines));
        for length in [1, 4, 7, words.len() - 1] {
            assert!(commands_of_block(Args::new(&words[..length])).is_err(), "{length} words");
        }
    }
}
