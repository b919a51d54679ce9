//! Converts the record of the search module to the arguments of `FT.CREATE`. Options that Kvorum lacks are passed on, so
//! that the target names them when it refuses the index.

use super::{
    CASESENSITIVE, COMPONENTS, DOUBLE, END, FIELD_OPTIONS, FLAT, FLOAT, GEO, GEOSHAPE, GRAPH_SETTINGS, HNSW,
    METRICS, NUMERIC, PHONETIC, SIGNED, STRING, TAG, TEXT, TIERED, UNSIGNED, VECTOR, flag,
};
use crate::data::record::{Index, Item};
use crate::error::{Error, Result, printable};
use kvorum_model::rdb::{Reader, module_name, skip_module_items};
use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The encodings from RediSearch 2.0 to those after Redis 8.12.
const VERSIONS: RangeInclusive<u64> = 17..=35;

const RECORD_BYTES_MAX: usize = 64 << 20;

/// The optional strings of an index, each with the value that early releases saved for none.
const RULES: [(&str, &str); 4] = [
    ("FILTER", ""),
    ("LANGUAGE_FIELD", "__language"),
    ("SCORE_FIELD", "__score"),
    ("PAYLOAD_FIELD", "__payload"),
];

enum Token {
    Number(u64),
    Double(f64),
    Text(Vec<u8>),
}

/// Returns the index in the value of Kvorum's field of metadata.
pub(in crate::format) fn read_metadata(value: &[u8]) -> Result<Index> {
    let index = crate::words::split(value).and_then(|words| {
        let [database, name, arguments @ ..] = &words[..] else { return None };
        let arguments =
            arguments.iter().map(|word| String::from_utf8(word.clone()).ok()).collect::<Option<_>>()?;
        Some(Index { namespace: printable(database).into(), name: name.clone(), arguments })
    });
    index.ok_or_else(|| Error::Refused("invalid definition of an index".to_owned()))
}

/// Reads the record that a module has saved beside the keys, and returns the data in it.
pub(in crate::format) fn read_module_record(from: &mut Reader<'_>) -> Result<Vec<Item>> {
    let id = from.length()?;
    match module_name(id).as_str() {
        // The low bits of the id are the version of the encoding.
        "ft_index0" => Ok(Record { tokens: read_tokens(from)?, version: id % 1024 }.indexes()),
        // The first numbers say when the record is read, and how many dictionaries it has.
        "scdtype00" if read_tokens(from).map(|tokens| tokens.len() > 2)? => {
            Ok(vec![unsupported("dictionaries of FT.DICTADD".to_owned(), None)])
        }
        "scdtype00" => Ok(Vec::new()),
        // Valkey saves this only if it has indexes.
        "Vk-Search" => {
            skip_module_items(from)?;
            Ok(vec![unsupported("search indexes of Valkey".to_owned(), None)])
        }
        // Redis 8 saves records for its bundled modules even if they are unused.
        _ => Ok(skip_module_items(from).map(|()| Vec::new())?),
    }
}

fn unsupported(kind: String, name: Option<Vec<u8>>) -> Item {
    Item::Unsupported { namespace: "0".into(), kind, key: name }
}

/// Reads the items of a module's record up to its end.
fn read_tokens(from: &mut Reader<'_>) -> Result<VecDeque<Token>> {
    let mut tokens = VecDeque::new();
    let mut text_bytes = 0;
    while tokens.len() * size_of::<Token>() + text_bytes <= RECORD_BYTES_MAX {
        tokens.push_back(match from.length()? {
            END => return Ok(tokens),
            SIGNED | UNSIGNED => Token::Number(from.length()?),
            FLOAT => Token::Double(f32::from_le_bytes(from.fixed()?).into()),
            DOUBLE => Token::Double(f64::from_le_bytes(from.fixed()?)),
            STRING => {
                let text = from.string()?.into_owned();
                text_bytes += text.len();
                Token::Text(text)
            }
            tag => return Err(Error::Refused(format!("unknown tag {tag} in the record of a module"))),
        });
    }
    Err(Error::Refused(format!("the search module has saved more than {RECORD_BYTES_MAX} bytes")))
}

/// The unread items of the record. The methods return `None` if they find something else than they expect.
struct Record {
    tokens: VecDeque<Token>,
    version: u64,
}

/// The arguments of `FT.CREATE`, or a feature of the index that they cannot express.
type Definition = Result<Vec<String>, String>;

impl Record {
    /// Returns an item for each index. After one that cannot be read, nothing is known of the others but their number.
    fn indexes(mut self) -> Vec<Item> {
        let unreadable = format!("search index that cannot be read (encoding {})", self.version);
        let Some(count) = self.skip(1).and_then(|()| self.number()) else {
            return vec![unsupported(unreadable, None)];
        };

        let mut items = Vec::new();
        for read in 1..=count {
            let name = self.bytes();
            let definition = if VERSIONS.contains(&self.version) { self.definition() } else { None };
            items.push(match (name, definition) {
                (Some(name), Some(Ok(arguments))) => {
                    Item::Index(Index { namespace: "0".into(), name, arguments })
                }
                (name, Some(Err(feature))) => unsupported(format!("search index with {feature}"), name),
                (name, _) => {
                    items.push(unsupported(unreadable, name));
                    items.extend(
                        (read < count)
                            .then(|| unsupported(format!("{} further search indexes", count - read), None)),
                    );
                    break;
                }
            });
        }
        items
    }

    /// Reads an index after its name.
    fn definition(&mut self) -> Option<Definition> {
        let flags = self.number()?;
        let mut fields = Vec::new();
        for _ in 0..self.number()? {
            fields.extend(self.field()?);
        }

        let mut words = vec!["ON".to_owned(), self.text()?];
        words.extend(counted("PREFIX", self.texts()?));
        for (option, implied) in RULES {
            let value = self.optional_text()?.filter(|value| value != implied);
            words.extend(value.into_iter().flat_map(|value| [option.to_owned(), value]));
        }
        words.extend(["SCORE".to_owned(), self.double()?.to_string()]);
        let is_english = self.number()? == 0;
        self.skip_since(24, 1)?;

        if flags & flag::STOPWORDS != 0 {
            words.extend(counted("STOPWORDS", self.texts()?));
        }
        let has_synonyms = flags & flag::SYNONYMS != 0 && self.skip_synonyms()?;
        let timeout_ms = self.number()?;
        let aliases = self.texts()?;
        if self.version >= 30 {
            // The settings of garbage collection, as pairs.
            let count = self.number()?;
            self.skip(count.checked_mul(2)?)?;
        }

        // The options that only save memory, such as `NOFREQS`, are left out, because no query needs them.
        if flags & (flag::TERM_OFFSETS | flag::BYTE_OFFSETS) == flag::TERM_OFFSETS {
            words.push("NOHL".to_owned());
        }
        if flags & flag::WIDE != 0 {
            words.push("MAXTEXTFIELDS".to_owned());
        }
        if flags & flag::TEMPORARY != 0 {
            words.extend(["TEMPORARY".to_owned(), (timeout_ms / 1000).to_string()]);
        }
        words.push("SCHEMA".to_owned());
        words.extend(fields);

        Some(match aliases.first() {
            Some(alias) => Err(format!("the alias {}", printable(alias.as_bytes()))),
            None if has_synonyms => Err("synonyms".to_owned()),
            None if !is_english => Err("another language than English".to_owned()),
            None => Ok(words),
        })
    }

    /// Reads a field, and returns the words that declare it.
    fn field(&mut self) -> Option<Vec<String>> {
        let name = self.text()?;
        let path = if self.version >= 18 { self.optional_text()? } else { None };
        let mut words = match path {
            Some(path) => vec![path, "AS".to_owned(), name],
            None => vec![name],
        };

        let kind = self.number()?;
        let options = self.number()?;
        self.skip(1)?;
        match kind {
            TEXT => {
                self.skip(1)?;
                words.extend(["TEXT".to_owned(), "WEIGHT".to_owned(), self.double()?.to_string()]);
            }
            TAG => words.extend(self.tag()?),
            NUMERIC => words.push("NUMERIC".to_owned()),
            VECTOR => words.extend(self.vector()?),
            GEO => words.push("GEO".to_owned()),
            GEOSHAPE => {
                self.skip_since(23, 1)?;
                words.push("GEOSHAPE".to_owned());
            }
            _ => return None,
        }

        if options & PHONETIC != 0 {
            words.extend(["PHONETIC", "dm:en"].map(String::from));
        }
        words.extend(
            FIELD_OPTIONS.iter().filter(|(_, bit)| options & bit != 0).map(|(word, _)| (*word).to_owned()),
        );
        Some(words)
    }

    fn tag(&mut self) -> Option<Vec<String>> {
        let mut words = vec!["TAG".to_owned()];
        if self.number()? & CASESENSITIVE != 0 {
            words.push("CASESENSITIVE".to_owned());
        }

        // The tags of a JSON document have no separator by default.
        let separator = self.text()?;
        if !separator.is_empty() {
            words.extend(["SEPARATOR".to_owned(), separator]);
        }
        Some(words)
    }

    /// Reads the settings of a vector field. Those that only size or tune the structures of Redis are skipped.
    fn vector(&mut self) -> Option<Vec<String>> {
        self.skip_since(20, 1)?;
        let mut algorithm = self.number()?;
        if algorithm == TIERED {
            algorithm = self.number()?;
            self.skip(1)?;
        }

        let component = *COMPONENTS.get(usize::try_from(self.number()?).ok()?)?;
        let dimensions = self.number()?.to_string();
        let metric = *METRICS.get(usize::try_from(self.number()?).ok()?)?;
        let mut options =
            ["TYPE", component, "DIM", &dimensions, "DISTANCE_METRIC", metric].map(String::from).to_vec();
        self.skip_since(21, 1)?;

        let has_capacity = self.version < 25;
        let name = match algorithm {
            FLAT => {
                self.skip(if has_capacity { 2 } else { 0 })?;
                "FLAT"
            }
            HNSW => {
                self.skip(has_capacity.into())?;
                for (option, _) in GRAPH_SETTINGS {
                    options.extend([option.to_owned(), self.number()?.to_string()]);
                }
                for (version, count) in [(25, 1), (27, 1), (28, 2), (33, 1)] {
                    self.skip_since(version, count)?;
                }
                "HNSW"
            }
            _ => {
                self.skip(6)?;
                "SVS-VAMANA"
            }
        };
        Some(["VECTOR".to_owned()].into_iter().chain(counted(name, options)).collect())
    }

    /// Skips the terms that have synonyms, each with its groups. Returns whether there are any.
    fn skip_synonyms(&mut self) -> Option<bool> {
        let terms = self.number()?;
        for _ in 0..terms {
            self.skip(1)?;
            let groups = self.number()?;
            self.skip(groups)?;
        }
        Some(terms > 0)
    }

    fn skip(&mut self, count: u64) -> Option<()> {
        (0..count).try_for_each(|_| self.tokens.pop_front().map(drop))
    }

    /// Skips the items that the encoding `version` has added.
    fn skip_since(&mut self, version: u64, count: u64) -> Option<()> {
        self.skip(if self.version >= version { count } else { 0 })
    }

    fn number(&mut self) -> Option<u64> {
        let Token::Number(number) = self.tokens.pop_front()? else { return None };
        Some(number)
    }

    fn double(&mut self) -> Option<f64> {
        let Token::Double(number) = self.tokens.pop_front()? else { return None };
        Some(number)
    }

    fn bytes(&mut self) -> Option<Vec<u8>> {
        let Token::Text(mut text) = self.tokens.pop_front()? else { return None };
        text.pop_if(|last| *last == 0);
        Some(text)
    }

    fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?).ok()
    }

    #[expect(clippy::option_option, reason = "the outer one is that of all these methods")]
    fn optional_text(&mut self) -> Option<Option<String>> {
        if self.number()? == 0 { Some(None) } else { self.text().map(Some) }
    }

    fn texts(&mut self) -> Option<Vec<String>> {
        (0..self.number()?).map(|_| self.text()).collect()
    }
}

fn counted(name: &str, items: Vec<String>) -> impl Iterator<Item = String> {
    [name.to_owned(), items.len().to_string()].into_iter().chain(items)
}
