//! The mode of a forwarded transaction, which travels as a first command that no client can queue.

use bytes::Bytes;
use kvorum_execute::TransactionMode;

const COMMANDS: [(TransactionMode, [&[u8]; 2]); 2] = [
    (TransactionMode::AllOrNothing, [b"MULTI", b"ALLORNOTHING"]),
    (TransactionMode::Cancel, [b"MULTI", b"CANCEL"]),
];

/// Returns the command that precedes those of a transaction, if its mode needs one.
pub(crate) fn encode(mode: TransactionMode) -> Option<Vec<Bytes>> {
    let (_, words) = COMMANDS.iter().find(|(other, _)| *other == mode)?;
    Some(words.map(Bytes::from_static).to_vec())
}

/// Separates the mode of a forwarded transaction from its commands.
pub(crate) fn decode(commands: &[Vec<Bytes>]) -> (TransactionMode, &[Vec<Bytes>]) {
    if let Some((first, rest)) = commands.split_first() {
        for (mode, words) in COMMANDS {
            if first.iter().map(|word| &word[..]).eq(words) {
                return (mode, rest);
            }
        }
    }
    (TransactionMode::Multi, commands)
}
