//! The encoding of a row in the store's namespace table:
//!
//! ```text
//! S | A   shards (u16)  name                                     a strong or available namespace with default settings
//! s | a   shards (u16)  length of the name (u8)  name  settings  the settings as text: one `name=value` per line
//! D                                                              dropped; its id is never reused
//! ```

use crate::namespace::Mode;
use crate::settings::{NamespaceChange, NamespaceSettings};

/// The stored record of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Row {
    /// The namespace exists.
    Kept {
        /// The namespace's name.
        name: String,
        /// The namespace's settings.
        settings: NamespaceSettings,
    },
    /// The namespace was dropped. Its trees may not have been deleted yet.
    Dropped,
}

impl Row {
    /// Creates the row of an existing namespace.
    pub fn kept(name: impl Into<String>, settings: NamespaceSettings) -> Row {
        Row::Kept { name: name.into(), settings }
    }

    /// Encodes the row as a letter for the mode, the number of shards, and the name. If any other setting differs from
    /// its default, the letter is in lower case, the name is preceded by its length, and the settings follow as
    /// `name=value` lines. A dropped namespace is the single letter `D`.
    pub fn encode(&self) -> Vec<u8> {
        let Row::Kept { name, settings } = self else { return vec![b'D'] };

        let plain = NamespaceSettings { shards: settings.shards, ..NamespaceSettings::new(settings.mode) };
        let is_plain = *settings == plain;
        let mode = match settings.mode {
            Mode::Strong => b'S',
            Mode::Available => b'A',
        };

        let mut row = vec![if is_plain { mode } else { mode.to_ascii_lowercase() }];
        row.extend_from_slice(&settings.shards.to_le_bytes());
        if !is_plain {
            // Names have at most 64 bytes.
            row.push(name.len() as u8);
        }

        row.extend_from_slice(name.as_bytes());
        if !is_plain {
            for (word, value) in settings.pairs() {
                // Users see only that expiry is held, but the start of the hold must survive a restart.
                let line = match settings.expiry_held_since {
                    Some(since) if word == "expiry" && settings.is_imported => format!("import={since}\n"),
                    Some(since) if word == "expiry" => format!("expiry={since}\n"),
                    _ => format!("{word}={value}\n"),
                };
                row.extend_from_slice(line.as_bytes());
            }

            // `pairs` leaves these out, because only their own commands change them.
            if let Some(link) = &settings.link {
                row.extend_from_slice(format!("link={}\n", serde_json::json!(link)).as_bytes());
            }
            if let Some(change) = settings.replication_change {
                row.extend_from_slice(
                    format!("replication-change={}\n", serde_json::json!(change)).as_bytes(),
                );
            }
            if !settings.indexes.is_empty() {
                row.extend_from_slice(
                    format!("indexes={}\n", serde_json::json!(settings.indexes)).as_bytes(),
                );
            }
            if !settings.flushed_indexes.is_empty() {
                let flushed = serde_json::json!(settings.flushed_indexes);
                row.extend_from_slice(format!("flushed-indexes={flushed}\n").as_bytes());
            }
        }
        row
    }

    /// Decodes a row. The error names what was expected.
    pub fn decode(bytes: &[u8]) -> Result<Row, &'static str> {
        let (kind, rest) = bytes.split_first().ok_or("a namespace's kind")?;
        if *kind == b'D' {
            return Ok(Row::Dropped);
        }

        let mode = match kind.to_ascii_uppercase() {
            b'S' => Mode::Strong,
            b'A' => Mode::Available,
            _ => return Err("a known namespace kind"),
        };
        let (shards, rest) = rest.split_first_chunk().ok_or("the number of shards")?;
        let shards = u16::from_le_bytes(*shards);

        let has_default_settings = kind.is_ascii_uppercase();
        let (name, text) = if has_default_settings {
            (rest, &[][..])
        } else {
            let (length, rest) = rest.split_first().ok_or("the length of the name")?;
            rest.split_at_checked(usize::from(*length)).ok_or("the name")?
        };
        let name = std::str::from_utf8(name).map_err(|_| "a name in UTF-8")?;
        let text = std::str::from_utf8(text).map_err(|_| "settings in UTF-8")?;

        let mut changes = vec![NamespaceChange::Mode(mode), NamespaceChange::Shards(shards)];
        let mut replication_change = None;
        for line in text.lines() {
            let (word, value) = line.split_once('=').ok_or("a setting and its value")?;
            if word == "replication-change" {
                replication_change =
                    Some(serde_json::from_str(value).map_err(|_| "a change of replication")?);
                continue;
            }

            // `parse` handles the values that users can give, which these stored values are not.
            changes.push(match word {
                "expiry" => NamespaceChange::ExpiryHeldSince(Some(value.parse().map_err(|_| "a time")?)),
                "import" => NamespaceChange::ExpiryHeldForImport(value.parse().map_err(|_| "a time")?),
                "link" => NamespaceChange::Link(serde_json::from_str(value).map_err(|_| "a link")?),
                "indexes" => NamespaceChange::Indexes(serde_json::from_str(value).map_err(|_| "indexes")?),
                "flushed-indexes" => {
                    NamespaceChange::FlushedIndexes(serde_json::from_str(value).map_err(|_| "indexes")?)
                }
                _ => NamespaceChange::parse(word, value).map_err(|_| "known settings")?,
            });
        }

        let settings =
            NamespaceSettings::from_changes(&changes).map_err(|_| "a valid combination of settings")?;
        Ok(Row::kept(name, NamespaceSettings { replication_change, ..settings }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words::ReadMode;

    #[test]
    fn namespace_rows_round_trip() {
        let plain = NamespaceSettings::new(Mode::Available);
        let of_the_first_release = [b"A\x10\0".as_slice(), b"entity"].concat();
        assert_eq!(Row::kept("entity", plain).encode(), of_the_first_release);
        let mut rich = NamespaceSettings::new(Mode::Strong);
        rich.shards = 1;
        rich.read = ReadMode::Stale;
        rich.history_ms = 5000;
        for row in [
            Row::Dropped,
            Row::kept("users", NamespaceSettings { shards: 64, ..NamespaceSettings::new(Mode::Strong) }),
            Row::kept("users", rich),
        ] {
            let bytes = row.encode();
            assert_eq!(Row::decode(&bytes).unwrap(), row);
            for cut in 0..bytes.len() {
                // A truncated row may or may not decode, but must not cause a panic.
                let _ = Row::decode(&bytes[..cut]);
            }
        }
        for bad in [&b""[..], b"X\x10\0a", b"S\x10", b"S\0\0a", b"s\x10\0\x05ab", b"s\x10\0\x01acolour=red\n"]
        {
            assert!(Row::decode(bad).is_err(), "{}", bad.escape_ascii());
        }
    }
}
