//! Splits large changes over several log entries. A heartbeat of the Raft leader waits for the entries before
//! it, so a function library or a long list of users is sent in pieces, and reassembled when the log is
//! applied.

use crate::change::{Applied, Change, Refused};
use crate::map::Map;
use kvorum_catalog::functions::LIBRARIES_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The size of the pieces into which a large change to the cluster map is split, one for each log entry.
/// Escaped as JSON within JSON, a piece may be several times as large.
pub(crate) const PIECE_BYTES: usize = 16 << 10;

/// The maximum size of a whole change as JSON, in which one byte may expand to eight.
const CHANGE_BYTES_MAX: usize = 8 * LIBRARIES_BYTES_MAX + PIECE_BYTES;

/// The pieces of a change received so far. Only one change is buffered at a time: a new one replaces it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pieces {
    of: u64,
    text: String,
}

impl Pieces {
    /// Returns whether no piece is buffered.
    pub(crate) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Buffers the piece at byte offset `at` of the large change with the id `of`. Offset 0 discards any change
    /// that was buffered before. Returns `Outdated` on success, because the map has not changed.
    pub(crate) fn add(&mut self, of: u64, at: usize, piece: &str) -> Result<Applied, Refused> {
        if at == 0 {
            *self = Pieces { of, text: String::new() };
        }
        self.check(of, at)?;
        if at + piece.len() > CHANGE_BYTES_MAX {
            return Err(Refused(format!("a change has at most {CHANGE_BYTES_MAX} bytes")));
        }

        self.text.push_str(piece);
        Ok(Applied::Outdated)
    }

    /// Applies the large change with the id `of` to `map`. Its buffered pieces must total `bytes` bytes.
    /// They are taken out of the buffer and parsed as JSON, and `change` wraps the result.
    pub(crate) fn apply<C: DeserializeOwned>(
        &mut self,
        of: u64,
        bytes: usize,
        change: fn(C) -> Change,
        map: &mut Map,
    ) -> Result<Applied, Refused> {
        self.check(of, bytes)?;

        let text = std::mem::take(self).text;
        let whole = serde_json::from_str(&text).map_err(|error| Refused(error.to_string()))?;
        map.apply(&change(whole))
    }

    /// Checks that the buffer holds exactly `bytes` bytes of the change `of`. Otherwise another change has replaced it.
    fn check(&self, of: u64, bytes: usize) -> Result<(), Refused> {
        if (self.of, self.text.len()) == (of, bytes) {
            return Ok(());
        }
        Err(Refused(
            "another long change of functions or users was made at the same time: nothing was changed, try again".into(),
        ))
    }
}

/// Splits a text at character boundaries into pieces of at most `PIECE_BYTES`, each with its byte offset.
pub(crate) fn cut(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let rest = text.get(offset..).filter(|rest| !rest.is_empty())?;
        // A UTF-8 character has at most four bytes.
        let end = (PIECE_BYTES - 3..=PIECE_BYTES).rev().find(|end| rest.is_char_boundary(*end));
        let piece = end.and_then(|end| rest.get(..end)).unwrap_or(rest);

        let start = offset;
        offset += piece.len();
        Some((start, piece))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::ClusterId;
    use kvorum_catalog::functions::{FunctionsChange, LibraryRow};
    use std::collections::BTreeMap;

    #[test]
    fn a_split_change_is_reassembled_or_refused() {
        let library = LibraryRow { text: "é\n\"".repeat(20_000).into(), functions: Vec::new(), owner: None };
        let change = FunctionsChange::Load { name: "long".into(), library, replaces: false };
        let text = serde_json::to_string(&change).unwrap();
        let (mut map, mut pieces) = (Map::default(), Pieces::default());
        let found =
            Change::Found { cluster: ClusterId(1), nodes: BTreeMap::new(), namespaces: BTreeMap::new() };
        map.apply(&found).unwrap();
        map.version = 1;
        for (at, piece) in cut(&text) {
            assert!(piece.len() <= PIECE_BYTES);
            pieces.add(7, at, piece).unwrap();
        }
        let mut others = pieces.clone();
        assert_eq!(pieces.apply(7, text.len(), Change::Functions, &mut map).unwrap(), Applied::Functions(1));
        assert!(map.functions.rows.contains_key("long") && pieces.is_empty());
        // Check that the pieces of a change are discarded when a piece of another change arrives in between.
        others.add(8, 0, "x").unwrap();
        assert!(
            others.add(7, text.len(), "x").is_err()
                && others.apply(7, text.len(), Change::Functions, &mut map).is_err()
        );
        assert!(others.apply(8, 1, Change::Functions, &mut map).is_err(), "it makes no sense");
        assert!(others.is_empty());
    }
}
