//! The definition of an index: the arguments of `FT.CREATE` after its name.

use crate::Result;
use crate::arguments::{Arguments, invalid, quoted, unsupported};
use crate::text::Stopwords;
use crate::vector::VectorField;
use kvorum_model::{JsonDocument, ValueType};

const FIELDS_MAX: usize = 1_024;

/// A longer key is not a document, because the entries of an index contain it together with a term.
pub const KEY_BYTES_MAX: usize = 32 << 10;

/// The type of the keys that an index covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the value of the option ON")]
pub enum KeyType {
    Hash,
    Json,
}

/// A parsed definition of an index.
#[derive(Debug)]
pub struct Schema {
    pub(crate) key_type: KeyType,
    pub(crate) prefixes: Vec<Vec<u8>>,
    /// The factor by which all scores are multiplied.
    pub(crate) score: f64,
    pub(crate) stopwords: Stopwords,
    /// The options that only save memory in Redis.
    pub(crate) options: Vec<String>,
    pub(crate) fields: Vec<Field>,
}

#[derive(Debug)]
pub(crate) struct Field {
    /// The field of the hash, or the path in the document.
    pub(crate) identifier: Vec<u8>,
    /// The name in queries.
    pub(crate) name: Vec<u8>,
    pub(crate) kind: FieldKind,
    /// The options without a value, in the order of [`FLAGS`].
    pub(crate) flags: Vec<Flag>,
}

#[derive(Debug)]
pub(crate) enum FieldKind {
    Text { weight: f64 },
    Tag { separator: Option<u8> },
    Numeric,
    Vector(VectorField),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flag {
    CaseSensitive,
    Sortable,
    /// Sorting distinguishes upper and lower case.
    Unnormalized,
    NoStem,
    NoIndex,
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

pub(crate) const FLAGS: [(Flag, &str); 8] = [
    (Flag::CaseSensitive, "CASESENSITIVE"),
    (Flag::Sortable, "SORTABLE"),
    (Flag::Unnormalized, "UNF"),
    (Flag::NoStem, "NOSTEM"),
    (Flag::NoIndex, "NOINDEX"),
    (Flag::SuffixTrie, "WITHSUFFIXTRIE"),
    (Flag::IndexEmpty, "INDEXEMPTY"),
    (Flag::IndexMissing, "INDEXMISSING"),
];

impl Schema {
    /// Parses the arguments of `FT.CREATE` that follow the name of the index.
    pub fn parse(words: &[impl AsRef<[u8]>]) -> Result<Schema> {
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let mut arguments = Arguments::new(&words);
        let mut schema = Schema {
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            score: 1.0,
            stopwords: Stopwords::English,
            options: Vec::new(),
            fields: Vec::new(),
        };

        while !arguments.accept("SCHEMA") {
            schema.read_option(&mut arguments)?;
        }
        // Without `PREFIX`, the index covers all keys, as the empty prefix does.
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }

        while let Some(identifier) = arguments.next() {
            let field = Field::parse(identifier, schema.key_type, &mut arguments)?;
            if schema.field(&field.name).is_some() {
                return Err(invalid(format!("Duplicate field in schema - {}", quoted(&field.name))));
            }
            if schema.fields.len() == FIELDS_MAX {
                return Err(invalid(format!("a schema has at most {FIELDS_MAX} fields")));
            }
            schema.fields.push(field);
        }

        if schema.fields.is_empty() {
            return Err(invalid("SCHEMA needs at least one field"));
        }
        Ok(schema)
    }

    /// Parses the definition of a new index, and refuses options that its searches would ignore. [`Schema::parse`]
    /// accepts them, because a stored index that has them must remain usable.
    pub fn parse_new(words: &[impl AsRef<[u8]>]) -> Result<Schema> {
        let schema = Schema::parse(words)?;

        for field in &schema.fields {
            if field.is_text() && field.has(Flag::CaseSensitive) {
                let name = quoted(&field.name);
                return Err(unsupported(&format!("CASESENSITIVE for the TEXT field {name}")));
            }
        }
        Ok(schema)
    }

    /// Reads one of the options of `FT.CREATE` that precede `SCHEMA`.
    fn read_option(&mut self, arguments: &mut Arguments<'_>) -> Result<()> {
        let option = arguments.keyword().ok_or_else(|| invalid("the definition has no SCHEMA"))?;
        match option.as_str() {
            "ON" if arguments.accept("HASH") => self.key_type = KeyType::Hash,
            "ON" if arguments.accept("JSON") => self.key_type = KeyType::Json,
            "ON" => return Err(invalid("ON must be followed by HASH or JSON")),
            "PREFIX" => {
                self.prefixes = arguments.list(&option)?.iter().map(|prefix| prefix.to_vec()).collect();
            }
            "SCORE" => self.score = arguments.weight(&option)?,
            "LANGUAGE" => arguments.expect_english()?,
            "STOPWORDS" => self.stopwords = Stopwords::custom(arguments.list(&option)?),
            // These have no effect, and are kept only for `FT.INFO`.
            "MAXTEXTFIELDS" | "NOHL" => self.options.push(option),
            _ => return Err(unsupported(&format!("the option {option} of FT.CREATE"))),
        }
        Ok(())
    }

    /// Returns the type of the keys that are documents.
    pub fn key_type(&self) -> KeyType {
        self.key_type
    }

    /// Returns whether a key is a document, judging by its type and length. The caller must have checked its prefix.
    pub fn covers(&self, key: &[u8], value_type: ValueType) -> bool {
        let wanted = match self.key_type {
            KeyType::Hash => ValueType::Hash,
            KeyType::Json => ValueType::Json,
        };
        value_type == wanted && key.len() <= KEY_BYTES_MAX
    }

    /// Returns the prefixes in order, without those that begin with another one.
    pub fn disjoint_prefixes(&self) -> Vec<&[u8]> {
        let mut prefixes: Vec<&[u8]> = self.prefixes.iter().map(Vec::as_slice).collect();
        prefixes.retain(|prefix| prefix.len() <= KEY_BYTES_MAX);
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        prefixes
    }

    /// Returns the hash field or the path of each field.
    pub fn identifiers(&self) -> Vec<&[u8]> {
        self.fields.iter().map(|field| field.identifier.as_slice()).collect()
    }

    /// Returns the position of the field with this name.
    pub(crate) fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Returns the positions of the text fields that can be searched.
    pub(crate) fn text_fields(&self) -> Vec<usize> {
        let is_searched = |field: &Field| field.is_text() && !field.has(Flag::NoIndex);
        (0..self.fields.len()).filter(|field| is_searched(&self.fields[*field])).collect()
    }
}

impl Field {
    /// Parses the definition of one field of `FT.CREATE` after its `identifier`: an optional `AS name`, the type, and its
    /// options.
    fn parse(identifier: &[u8], key_type: KeyType, arguments: &mut Arguments<'_>) -> Result<Field> {
        if key_type == KeyType::Json {
            JsonDocument::check_path(identifier)?;
        }
        let name = if arguments.accept("AS") { arguments.value("AS")? } else { identifier };

        let missing_type = || invalid(format!("the field {} has no type", quoted(name)));
        let kind = match arguments.keyword().ok_or_else(missing_type)?.as_str() {
            "TEXT" => FieldKind::Text { weight: 1.0 },
            // By default a hash value is split at commas, and a JSON value is not split.
            "TAG" => FieldKind::Tag { separator: (key_type == KeyType::Hash).then_some(b',') },
            "NUMERIC" => FieldKind::Numeric,
            "VECTOR" => FieldKind::Vector(VectorField::parse(arguments)?),
            other => return Err(unsupported(&format!("the type {other} of the field {}", quoted(name)))),
        };

        let mut field =
            Field { identifier: identifier.to_vec(), name: name.to_vec(), kind, flags: Vec::new() };
        while field.read_option(arguments)? {}
        // As in Redis, JSON values are always sorted as they are.
        if key_type == KeyType::Json && field.has(Flag::Sortable) {
            field.flags.push(Flag::Unnormalized);
        }
        field.flags.sort_unstable();
        field.flags.dedup();
        Ok(field)
    }

    /// Consumes and applies the next argument if it is an option of this field, and returns whether it was.
    fn read_option(&mut self, arguments: &mut Arguments<'_>) -> Result<bool> {
        if let Some((flag, _)) = FLAGS.iter().find(|(_, name)| arguments.accept(name)) {
            self.flags.push(*flag);
            return Ok(true);
        }

        match &mut self.kind {
            FieldKind::Text { weight } if arguments.accept("WEIGHT") => {
                *weight = arguments.weight("WEIGHT")?;
            }
            FieldKind::Text { .. } if arguments.accept("PHONETIC") => return Err(unsupported("PHONETIC")),
            FieldKind::Tag { separator } if arguments.accept("SEPARATOR") => {
                let [byte] = arguments.value("SEPARATOR")? else {
                    return Err(invalid("SEPARATOR must be a single ASCII character"));
                };
                *separator = Some(*byte);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// Returns the byte that separates the tags within one value.
    pub(crate) fn separator(&self) -> Option<u8> {
        if let FieldKind::Tag { separator } = self.kind { separator } else { None }
    }

    pub(crate) fn is_text(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. })
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self.kind {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}
