//! Converts the arguments of `FT.CREATE`, which a server has accepted, to the record of the search module.

use super::{
    CASESENSITIVE, COMPONENTS, DOUBLE, END, FIELD_OPTIONS, FLAT, GRAPH_SETTINGS, HNSW, INDEXEMPTY, METRICS,
    NOINDEX, NUMERIC, SORTABLE, STRING, TAG, TEXT, TIERED, UNF, UNSIGNED, VECTOR, flag,
};
use crate::data::record::Index;
use crate::words::quote;
use kvorum_model::rdb::{write_length, write_string};

/// The type `ft_index0` in encoding 23, that of Redis Stack 7.2 and 7.4, which all later releases read.
const MODULE_ID: u64 = 0x7edf_e29d_d7b1_d017;

/// The record must be read before the keys, because Redis indexes them as it loads them.
const BEFORE_KEYS: u64 = 1;

/// The numbers of text fields that an index can have without and with the flag `WIDE`.
const NARROW_TEXTS_MAX: u64 = 32;
const TEXTS_MAX: u64 = 128;

/// What Redis saves for a field that has no text id, and for one that has no sort position.
const NO_TEXT_ID: u64 = 0xffff;
const NO_SORT_POSITION: u64 = u64::MAX;

/// The flags with which Redis trims tags and removes their accents.
const DEFAULT_TAG_FLAGS: u64 = 0x6;

/// The default number of vectors for which Redis allocates memory at once.
const VECTOR_BLOCK: u64 = 1024;

/// The sizes of the [`COMPONENTS`].
const COMPONENT_BYTES: [u64; 6] = [4, 8, 2, 2, 1, 1];

/// Returns the value of Kvorum's field of metadata for an index.
pub(in crate::format) fn metadata_of(database: u64, index: &Index) -> Vec<u8> {
    let mut value = database.to_string().into_bytes();
    for word in index.command().into_iter().skip(1) {
        value.push(b' ');
        quote(word, &mut value);
    }
    value
}

/// Appends a record with one index, after its opcode. Returns `None` if the index has an option that Kvorum lacks, or more
/// text fields than Redis allows.
pub(in crate::format) fn write_module_record(index: &Index, to: &mut Vec<u8>) -> Option<()> {
    let words: Vec<&str> = index.arguments.iter().map(String::as_str).collect();
    let mut words = Words(&words);
    let mut definition = Definition::of_options(&mut words)?;

    let mut fields = Tokens::default();
    let mut count = 0;
    while let Some(identifier) = words.next() {
        definition.write_field(identifier, &mut words, &mut fields)?;
        count += 1;
    }

    let mut record = Tokens::default();
    record.numbers(&[BEFORE_KEYS, 1]);
    record.name(&index.name);
    record.numbers(&[definition.flags, count]);
    record.0.extend(fields.0);
    definition.write_rest(&mut record);

    write_length(to, MODULE_ID);
    to.extend(record.0);
    write_length(to, END);
    Some(())
}

/// What is known of an index after the arguments so far.
struct Definition<'w> {
    is_json: bool,
    prefixes: &'w [&'w str],
    score: f64,
    stopwords: Option<&'w [&'w str]>,
    flags: u64,
    texts: u64,
    sortables: u64,
}

impl<'w> Definition<'w> {
    /// Reads the arguments up to `SCHEMA`.
    fn of_options(words: &mut Words<'w>) -> Option<Definition<'w>> {
        let flags = flag::TERM_OFFSETS | flag::FIELD_MASKS | flag::FREQUENCIES | flag::BYTE_OFFSETS;
        let mut index = Definition {
            is_json: false,
            prefixes: &[],
            score: 1.0,
            stopwords: None,
            flags,
            texts: 0,
            sortables: 0,
        };

        loop {
            match words.keyword()?.as_str() {
                "SCHEMA" => return Some(index),
                "ON" => index.is_json = words.keyword()? == "JSON",
                "PREFIX" => index.prefixes = words.list()?,
                "SCORE" => index.score = words.next()?.parse().ok()?,
                "LANGUAGE" if words.accept("english") => {}
                "STOPWORDS" => {
                    index.stopwords = Some(words.list()?);
                    index.flags |= flag::STOPWORDS;
                }
                "MAXTEXTFIELDS" => index.flags |= flag::WIDE,
                "NOHL" => index.flags &= !flag::BYTE_OFFSETS,
                _ => return None,
            }
        }
    }

    /// Writes the field whose declaration begins with `identifier`.
    fn write_field(&mut self, identifier: &str, words: &mut Words<'_>, to: &mut Tokens) -> Option<()> {
        let name = if words.accept("AS") { words.next()? } else { identifier };
        to.name(name.as_bytes());
        to.numbers(&[(name != identifier).into()]);
        if name != identifier {
            to.name(identifier.as_bytes());
            self.flags |= flag::FIELD_ALIASES;
        }

        let kinds = [("TEXT", TEXT), ("TAG", TAG), ("NUMERIC", NUMERIC), ("VECTOR", VECTOR)];
        let (_, kind) = kinds.into_iter().find(|(word, _)| words.accept(word))?;
        let mut vector = Tokens::default();
        if kind == VECTOR {
            // Redis must be told whether the path can select several vectors.
            let has_several =
                self.is_json && (identifier.contains(['*', '?', ',', ':']) || identifier.contains(".."));
            write_vector(words, has_several, &mut vector)?;
            self.flags |= flag::VECTORS;
        }

        let field = FieldOptions::read(words, kind, self.is_json)?;
        let is_sortable = field.bits & SORTABLE != 0;
        to.numbers(&[kind, field.bits, if is_sortable { self.sortables } else { NO_SORT_POSITION }]);
        self.sortables += u64::from(is_sortable);
        if matches!(kind, TEXT | TAG) && field.bits & INDEXEMPTY == 0 {
            self.flags |= flag::NON_EMPTY;
        }

        if kind == TEXT {
            to.numbers(&[if field.bits & NOINDEX == 0 { self.next_text_id()? } else { NO_TEXT_ID }]);
            to.double(field.weight);
        } else if kind == TAG {
            to.numbers(&[field.tag_flags]);
            to.string(&[field.separator]);
        }
        to.0.extend(vector.0);
        Some(())
    }

    fn next_text_id(&mut self) -> Option<u64> {
        let id = self.texts;
        self.texts += 1;
        if id >= NARROW_TEXTS_MAX {
            self.flags |= flag::WIDE;
        }
        (id < TEXTS_MAX).then_some(id)
    }

    /// Writes what follows the fields.
    fn write_rest(&self, to: &mut Tokens) {
        to.name(if self.is_json { b"JSON" } else { b"HASH" });
        // The empty prefix covers all keys.
        let prefixes = if self.prefixes.is_empty() { &[""] } else { self.prefixes };
        to.numbers(&[prefixes.len() as u64]);
        for prefix in prefixes {
            to.name(prefix.as_bytes());
        }

        // There is no filter, and no field for a language, score or payload. The language is English.
        to.numbers(&[0; 4]);
        to.double(self.score);
        to.numbers(&[0]);

        if let Some(stopwords) = self.stopwords {
            to.numbers(&[stopwords.len() as u64]);
            for word in stopwords {
                to.string(word.to_lowercase().as_bytes());
            }
        }
        // There is no timeout, and no alias.
        to.numbers(&[(-1000i64).cast_unsigned(), 0]);
    }
}

/// The options that follow the type of a field.
struct FieldOptions {
    bits: u64,
    weight: f64,
    tag_flags: u64,
    /// 0 stands for none.
    separator: u8,
}

impl FieldOptions {
    fn read(words: &mut Words<'_>, kind: u64, is_json: bool) -> Option<FieldOptions> {
        let separator = if is_json { 0 } else { b',' };
        let mut field = FieldOptions { bits: 0, weight: 1.0, tag_flags: DEFAULT_TAG_FLAGS, separator };
        loop {
            if let Some((_, bit)) = FIELD_OPTIONS.iter().find(|(word, _)| words.accept(word)) {
                field.bits |= bit;
            } else if words.accept("CASESENSITIVE") {
                field.tag_flags |= CASESENSITIVE;
            } else if kind == TEXT && words.accept("WEIGHT") {
                field.weight = words.next()?.parse().ok()?;
            } else if kind == TAG && words.accept("SEPARATOR") {
                field.separator = words.next()?.bytes().next()?;
            } else {
                break;
            }
        }

        // Redis adds `UNF` to these fields when it creates the index.
        let keeps_case = is_json || kind == NUMERIC || kind == TAG && field.tag_flags & CASESENSITIVE != 0;
        if field.bits & SORTABLE != 0 && keeps_case {
            field.bits |= UNF;
        }
        Some(field)
    }
}

/// Writes the settings that follow `VECTOR`: the algorithm, and a counted list of options and values.
fn write_vector(words: &mut Words<'_>, has_several: bool, to: &mut Tokens) -> Option<()> {
    let algorithm = words.keyword()?;
    let (options, _) = words.list()?.as_chunks::<2>();
    let option = |name: &str| {
        options.iter().rfind(|[option, _]| option.eq_ignore_ascii_case(name)).map(|[_, value]| *value)
    };
    let code = |name: &str, known: &[&str]| {
        let value = option(name)?;
        known.iter().position(|known| known.eq_ignore_ascii_case(value))
    };

    let component = code("TYPE", &COMPONENTS)?;
    let dimensions: u64 = option("DIM")?.parse().ok()?;
    let metric = code("DISTANCE_METRIC", &METRICS)?;
    let common = [component as u64, dimensions, metric as u64, has_several.into(), VECTOR_BLOCK];

    to.numbers(&[dimensions.checked_mul(COMPONENT_BYTES[component])?]);
    match algorithm.as_str() {
        "FLAT" => {
            to.numbers(&[FLAT]);
            to.numbers(&common);
            to.numbers(&[VECTOR_BLOCK]);
        }
        "HNSW" => {
            to.numbers(&[TIERED, HNSW, 0]);
            to.numbers(&common);
            for (name, default) in GRAPH_SETTINGS {
                to.numbers(&[option(name).and_then(|value| value.parse().ok()).unwrap_or(default)]);
            }
        }
        _ => return None,
    }
    Some(())
}

/// The unread arguments.
struct Words<'w>(&'w [&'w str]);

impl<'w> Words<'w> {
    fn next(&mut self) -> Option<&'w str> {
        self.0.split_off_first().copied()
    }

    fn keyword(&mut self) -> Option<String> {
        self.next().map(str::to_ascii_uppercase)
    }

    /// Consumes the next argument if it is this keyword.
    fn accept(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|word| word.eq_ignore_ascii_case(keyword)) && self.next().is_some()
    }

    /// Reads a count, and returns that many arguments.
    fn list(&mut self) -> Option<&'w [&'w str]> {
        let count: usize = self.next()?.parse().ok()?;
        self.0.split_off(..count)
    }
}

/// Tagged items.
#[derive(Default)]
struct Tokens(Vec<u8>);

impl Tokens {
    fn numbers(&mut self, numbers: &[u64]) {
        for number in numbers {
            write_length(&mut self.0, UNSIGNED);
            write_length(&mut self.0, *number);
        }
    }

    fn double(&mut self, number: f64) {
        write_length(&mut self.0, DOUBLE);
        self.0.extend(number.to_le_bytes());
    }

    fn string(&mut self, text: &[u8]) {
        write_length(&mut self.0, STRING);
        write_string(&mut self.0, text);
    }

    /// Appends a string with a final zero byte.
    fn name(&mut self, text: &[u8]) {
        self.string(&[text, b"\0"].concat());
    }
}
