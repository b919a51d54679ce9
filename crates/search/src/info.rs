//! The reply of `FT.INFO`.

use crate::part::Totals;
use crate::reply::map;
use crate::schema::{FLAGS, Field, FieldKind, KeyType, Schema};
use crate::text::Stopwords;
use crate::vector::{COMPONENTS, METRICS, VectorField};
use kvorum_model::Reply;

/// The figures about structures that only Redis has. They are reported as 0, in the order of Redis 7, because node-redis 4
/// reads the reply by position.
const ABSENT_FIGURES: [&str; 14] = [
    "max_doc_id",
    "num_terms",
    "num_records",
    "inverted_sz_mb",
    "vector_index_sz_mb",
    "total_inverted_index_blocks",
    "offset_vectors_sz_mb",
    "doc_table_size_mb",
    "sortable_values_size_mb",
    "key_table_size_mb",
    "records_per_doc_avg",
    "bytes_per_record_avg",
    "offsets_per_term_avg",
    "offset_bits_per_record_avg",
];

/// The nested figures about Redis' garbage collector and cursors, which are also 0. Clients read them by position.
const COLLECTOR_FIGURES: [&str; 7] = [
    "bytes_collected",
    "total_ms_run",
    "total_cycles",
    "average_cycle_time_ms",
    "last_run_time_ms",
    "gc_numeric_trees_missed",
    "gc_blocks_denied",
];
const CURSOR_FIGURES: [&str; 4] = ["global_idle", "global_total", "index_capacity", "index_total"];

/// Returns the reply of `FT.INFO` for an index. `indexed` is the fraction of the shards whose index is complete.
pub fn describe(name: &str, schema: &Schema, totals: Totals, indexed: f64) -> Reply {
    let key_type = match schema.key_type {
        KeyType::Hash => "HASH",
        KeyType::Json => "JSON",
    };
    let definition = map([
        ("key_type", Reply::text(key_type)),
        ("prefixes", list(&schema.prefixes)),
        ("default_score", Reply::Double(schema.score)),
    ]);

    let mut entries = vec![
        ("index_name", Reply::bulk(name)),
        ("index_options", list(&schema.options)),
        ("index_definition", definition),
        ("attributes", Reply::Array(schema.fields.iter().map(attribute).collect())),
        ("num_docs", Reply::count(totals.documents as usize)),
    ];
    // Figures about structures that only Redis has are reported as 0, because some clients read the reply by position.
    entries.extend(ABSENT_FIGURES.map(|name| (name, Reply::Integer(0))));
    entries.extend([
        ("hash_indexing_failures", Reply::count(totals.failures as usize)),
        ("indexing", Reply::Integer((indexed < 1.0).into())),
        ("percent_indexed", Reply::Double(indexed)),
        ("gc_stats", map(COLLECTOR_FIGURES.map(|name| (name, Reply::Double(0.0))))),
        ("cursor_stats", map(CURSOR_FIGURES.map(|name| (name, Reply::Integer(0))))),
    ]);
    if let Stopwords::Custom(words) = &schema.stopwords {
        entries.push(("stopwords_list", list(words)));
    }
    map(entries)
}

fn list(texts: &[impl AsRef<[u8]>]) -> Reply {
    Reply::Array(texts.iter().map(Reply::bulk).collect())
}

/// Describes a field. RESP2 has its flags at the end of the array, and RESP3 in an array of their own.
fn attribute(field: &Field) -> Reply {
    let mut entries = vec![
        ("identifier", Reply::bulk(&field.identifier)),
        ("attribute", Reply::bulk(&field.name)),
        ("type", Reply::text(field.type_name())),
    ];
    match &field.kind {
        FieldKind::Text { weight } => entries.push(("WEIGHT", Reply::Double(*weight))),
        FieldKind::Tag { separator } => entries.push(("SEPARATOR", Reply::bulk(separator.as_slice()))),
        FieldKind::Numeric => {}
        FieldKind::Vector(vector) => entries.extend(vector_entries(vector)),
    }

    let flags: Vec<Reply> = field.flags.iter().map(|flag| name_of(&FLAGS, flag)).collect();
    let pairs = entries.iter().flat_map(|(name, value)| [Reply::text(name), value.clone()]);
    let flat = Reply::Array(pairs.chain(flags.iter().cloned()).collect());

    entries.push(("flags", Reply::Array(flags)));
    Reply::by_protocol(flat, map(entries))
}

/// Returns the settings of a vector field for `FT.INFO`.
fn vector_entries(vector: &VectorField) -> Vec<(&'static str, Reply)> {
    let mut entries = vec![
        ("algorithm", Reply::bulk(&vector.algorithm)),
        ("data_type", name_of(&COMPONENTS, &vector.component)),
        ("dim", Reply::count(vector.dimensions)),
        ("distance_metric", name_of(&METRICS, &vector.metric)),
    ];
    if vector.algorithm == "HNSW" {
        let [max_edges, ef_construction] = vector.graph;
        entries.extend([("M", Reply::count(max_edges)), ("ef_construction", Reply::count(ef_construction))]);
    }
    entries
}

fn name_of<T: PartialEq>(names: &[(T, &'static str)], value: &T) -> Reply {
    names.iter().find(|(known, _)| known == value).map_or(Reply::Nil, |(_, name)| Reply::text(name))
}
