//! The definitions of search indexes in an RDB file. The search module of Redis keeps them in a record of its own, which
//! consists of tagged numbers and strings. Most of the strings end with a zero byte.
//!
//! ```text
//! record = module id · when · number · index… · 0
//! index  = name · flags · number · field… · key type · number · prefix… · [filter] · [language field] · [score field]
//!          · [payload field] · score · language · {number · stopword…} · {synonyms} · timeout · number · alias…
//! field  = name · [path] · type · options · sort position · {text id · weight} · {tag flags · separator} · {vector}
//! ```
//!
//! What stands in brackets follows a 1, or is replaced by a 0. What stands in braces depends on the flags or the type.
//! Later encodings add items, as `read` shows.
//!
//! Redis has indexes only in database 0, and Valkey has another module. There, Kvorum writes a field of metadata instead,
//! which both ignore.

mod read;
#[cfg(test)]
mod tests;
mod write;

pub(super) use read::{read_metadata, read_module_record};
pub(super) use write::{metadata_of, write_module_record};

/// The name of the field of metadata. Its value has the quoted words: database, name, and arguments of `FT.CREATE`.
pub(super) const METADATA_NAME: &[u8] = b"kvorum-index";

/// The tags of the items.
const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// The flags of an index.
mod flag {
    pub(super) const TERM_OFFSETS: u64 = 0x1;
    pub(super) const FIELD_MASKS: u64 = 0x2;
    pub(super) const STOPWORDS: u64 = 0x8;
    pub(super) const FREQUENCIES: u64 = 0x10;
    pub(super) const BYTE_OFFSETS: u64 = 0x40;
    pub(super) const WIDE: u64 = 0x80;
    pub(super) const SYNONYMS: u64 = 0x100;
    pub(super) const TEMPORARY: u64 = 0x200;
    pub(super) const FIELD_ALIASES: u64 = 0x4000;
    pub(super) const VECTORS: u64 = 0x8000;
    /// A text or tag field lacks `INDEXEMPTY`.
    pub(super) const NON_EMPTY: u64 = 0x80000;
}

/// The types of fields.
const TEXT: u64 = 0x1;
const NUMERIC: u64 = 0x2;
const GEO: u64 = 0x4;
const TAG: u64 = 0x8;
const VECTOR: u64 = 0x10;
const GEOSHAPE: u64 = 0x20;

const SORTABLE: u64 = 0x1;
const NOINDEX: u64 = 0x4;
const PHONETIC: u64 = 0x8;
const UNF: u64 = 0x20;
const INDEXEMPTY: u64 = 0x100;

/// The options of a field that have no value, in an order that Redis accepts.
const FIELD_OPTIONS: [(&str, u64); 7] = [
    ("NOSTEM", 0x2),
    ("WITHSUFFIXTRIE", 0x40),
    ("INDEXEMPTY", INDEXEMPTY),
    ("INDEXMISSING", 0x200),
    ("SORTABLE", SORTABLE),
    ("UNF", UNF),
    ("NOINDEX", NOINDEX),
];

/// The flag of a tag field.
const CASESENSITIVE: u64 = 0x1;

/// The algorithms of vector fields. `TIERED` is followed by the real one.
const FLAT: u64 = 0;
const HNSW: u64 = 1;
const TIERED: u64 = 2;

/// The types of the numbers in a vector, and the metrics, in the order of their codes.
const COMPONENTS: [&str; 6] = ["FLOAT32", "FLOAT64", "BFLOAT16", "FLOAT16", "INT8", "UINT8"];
const METRICS: [&str; 3] = ["L2", "IP", "COSINE"];

/// The settings of an HNSW graph, with their defaults.
const GRAPH_SETTINGS: [(&str, u64); 3] = [("M", 16), ("EF_CONSTRUCTION", 200), ("EF_RUNTIME", 10)];
