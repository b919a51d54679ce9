//! The fuzz target for definitions and queries: any bytes give a result or an error, never a panic.

use crate::matching::Evaluation;
use crate::{Content, Document, Meter, Plan, Schema, Search};

const DEFINITION: &str = "ON JSON SCHEMA $.t AS t TEXT INDEXEMPTY $.u AS u TEXT NOSTEM $.g AS g TAG INDEXMISSING \
    $.n AS n NUMERIC $.v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
const DOCUMENT: &str = r#"{"t":["red foxes run",""],"u":"fox","g":["a b","C"],"n":[1,2.5],"v":[1,2]}"#;

/// Reads the lines of the input as the words of a definition, and as a query with its options.
pub fn search(bytes: &[u8]) {
    let words: Vec<&[u8]> = bytes.split(|byte| *byte == b'\n').collect();
    let content = Content::Json(DOCUMENT.into());
    if let Ok(schema) = Schema::parse(&words)
        && let Ok(Some(document)) = Document::extract(&schema, &content, 1 << 20)
    {
        document.terms(&schema);
        assert_eq!(Document::decode(&schema, document.encode().into()), Some(document));
    }

    let schema = Schema::parse(&Vec::from_iter(DEFINITION.split(' '))).expect("the definition is valid");
    let document =
        Document::extract(&schema, &content, 1 << 20).ok().flatten().expect("the document fits the schema");
    Document::decode(&schema, bytes.to_vec().into());

    let Ok(search) = Search::parse(&schema, &words) else { return };
    let meter = Meter::new(&|| false);
    let score = Evaluation::new(&schema, &search.query, &document, &meter, None).score(&search.query.filter);
    if score.expect("there is no deadline").is_some() && search.options.keys.is_none() {
        assert!(includes(&Plan::of_search(&search), &schema, &document), "the plan leaves out a match");
    }
}

/// Returns whether an index would find a document with a plan.
pub(crate) fn includes(plan: &Plan, schema: &Schema, document: &Document) -> bool {
    match plan {
        Plan::All | Plan::Keys(_) => true,
        Plan::Intersection(parts) => parts.iter().all(|part| includes(part, schema, document)),
        Plan::Union(parts) => parts.iter().any(|part| includes(part, schema, document)),
        Plan::Terms(range) => {
            let is_in_range = |term: &Vec<u8>| {
                range.first <= *term && (*term <= range.last || term.starts_with(&range.last))
            };
            document.terms(schema).iter().any(is_in_range)
        }
    }
}
