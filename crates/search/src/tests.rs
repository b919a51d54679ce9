//! Runs searches on documents in memory.

use crate::fuzz::includes;
use crate::{
    Content, Document, Meter, Part, Plan, Schema, Search, Source, Statistics, Totals, VisitDocument,
};
use crate::{Result, find, statistics, timed_out};
use kvorum_model::Reply;

const DEFINITION: &str = "ON JSON SCHEMA $.title AS title TEXT WEIGHT 2 SORTABLE $.body AS body TEXT \
    $.code AS code TEXT NOSTEM $.tags AS tags TAG INDEXMISSING $.price AS price NUMERIC \
    $.at AS at VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";

const DOCUMENTS: [(&str, &str); 5] = [
    (
        "a",
        r#"{"title":"Running shoes","body":"Red shoes for the road","tags":["Sport","new york"],"price":80,"at":[0,0]}"#,
    ),
    (
        "b",
        r#"{"title":"a red kettle","body":"It runs hot","code":"runs","tags":"home","price":25.5,"at":[3,4]}"#,
    ),
    (
        "c",
        r#"{"title":"Teapot","body":["blue road","shoes off"],"code":"x\\-1","price":[-3,7],"at":[[9,9],[1,0]]}"#,
    ),
    ("d", r#"{"title":"Éclair","body":null,"tags":[true,"a-b"]}"#),
    ("failed", r#"{"title":"red","price":"cheap"}"#),
];

/// Some of the documents, all of them indexed.
struct Shard<'s>(&'s Schema, &'s [(&'static str, &'static str)]);

impl Shard<'_> {
    fn documents(&self) -> impl Iterator<Item = (&'static str, Option<Document>)> {
        self.1.iter().map(|(key, text)| {
            (*key, Document::extract(self.0, &Content::Json((*text).into()), 1 << 20).unwrap())
        })
    }
}

impl Source for Shard<'_> {
    fn visit_unindexed(&self, _: &Plan, _: VisitDocument<'_>) -> Result<()> {
        Ok(())
    }

    fn visit_indexed(&self, plan: &mut Plan, each: VisitDocument<'_>) -> Result<()> {
        for (key, document) in self.documents() {
            if document.as_ref().is_some_and(|document| includes(plan, self.0, document)) {
                each(key.as_bytes(), document.as_ref())?;
            }
        }
        Ok(())
    }

    fn count_indexed(&self, stems: &[Vec<u8>]) -> Result<Vec<u64>> {
        let all = Vec::from_iter(self.documents().filter_map(|(_, document)| Some(document?.stems(self.0))));
        Ok(stems.iter().map(|stem| all.iter().filter(|own| own.contains(stem)).count() as u64).collect())
    }

    fn indexed_totals(&self) -> Result<Totals> {
        let mut totals = Totals::default();
        self.documents().for_each(|(_, document)| totals += Totals::of(self.0, document.as_ref()));
        Ok(totals)
    }

    fn with_parse_memory(&self, parse: &mut dyn FnMut(u64) -> Result<()>) -> Result<()> {
        parse(1 << 20)
    }

    fn content(&self, key: &[u8], _: Option<&[&[u8]]>, _: u64) -> Result<Option<Content>> {
        Ok(self
            .1
            .iter()
            .find(|(known, _)| known.as_bytes() == key)
            .map(|(_, text)| Content::Json((*text).into())))
    }
}

fn schema() -> Schema {
    Schema::parse(&Vec::from_iter(DEFINITION.split_whitespace())).unwrap()
}

fn show(reply: &Reply) -> String {
    match reply {
        Reply::ByProtocol(both) => show(&both[0]),
        Reply::Array(items) => items.iter().map(show).collect::<Vec<_>>().join(" "),
        Reply::Map(pairs) => {
            format!("{:?}", Vec::from_iter(pairs.iter().map(|(name, value)| show(name) + "=" + &show(value))))
        }
        Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Double(number) => format!("{number:.4}"),
        other => format!("{other:?}"),
    }
}

/// Returns the reply or the error, after checking that it is the same if each document is in a group of its own.
fn run(query: &str, options: &str) -> String {
    let schema = schema();
    let words = Vec::from_iter(
        [query, "PARAMS", "4", "origin", "\0\0", "low", "25.5"].into_iter().chain(options.split_whitespace()),
    );
    let search = match Search::parse(&schema, &words) {
        Ok(search) => search,
        Err(error) => return error.text().to_owned(),
    };

    let meter = Meter::new(&|| false);
    let whole =
        search.reply(vec![find(&search, &[Shard(&schema, &DOCUMENTS)], None, &meter, 1 << 20).unwrap()]);

    let groups = Vec::from_iter(DOCUMENTS.chunks(1).map(|some| [Shard(&schema, some)]));
    let mut shared = Statistics::default();
    groups.iter().for_each(|group| shared.add(&statistics(&search, group, &meter).unwrap()));
    let parts = groups.iter().map(|group| find(&search, group, Some(&shared), &meter, 1 << 20).unwrap());
    let parts = parts.map(|part| Part::from_reply(part.into_reply()).unwrap()).collect();
    assert_eq!(search.reply(parts), whole, "{query}");
    show(&whole)
}

#[test]
fn queries_find_their_documents() {
    for (query, keys) in [
        ("*", "a b c d"),
        ("", ""),
        ("the", ""),
        ("the RED", "a b"),
        ("run", "a b"),
        ("@code:run", ""),
        ("@code:x\\-1", "c"),
        ("éCLAIR", "d"),
        ("@title:red", "b"),
        ("@title|code:(kettle runs)", "b"),
        ("red shoes | teapot", "a c"),
        ("-red shoes", "c"),
        ("red ~road", "a b"),
        ("\"shoes road\"", "a"),
        ("\"road shoes\"", ""),
        ("\"run\"", ""),
        ("tea* | *ttle | *clai*", "b c d"),
        ("w'r?a*'", "a c"),
        ("w'?clair'", "d"),
        ("w'*??clair'", ""),
        ("%teepot% | %%ketel%%", "c b"),
        ("@tags:{sport | HOME}", "a b"),
        ("@tags:{new york} @tags:{\"new york\"} @tags:{new*} @tags:{*york}", "a"),
        ("@tags:{true} @tags:{a\\-b}", "d"),
        ("ismissing(@tags)", "c"),
        ("@price:[$low 80]", "a b"),
        ("@price:[($low (80]", ""),
        ("@price:[-inf -3]", "c"),
        ("@price:[7]", "c"),
        ("@price>=25.5 @price!=80", "b"),
        ("-@price:[-inf +inf]", "d"),
        ("@at:[VECTOR_RANGE 1 $origin]", "a c"),
    ] {
        let mut expected = Vec::from_iter(keys.split_whitespace());
        expected.sort_unstable();
        let reply = run(query, "NOCONTENT DIALECT 2");
        let mut found = Vec::from_iter(reply.split(' ').skip(1));
        found.sort_unstable();
        assert_eq!(found, expected, "{query}: {reply}");
    }
}

/// Regression test: an excluded end counted as included, so a search read all documents with that number.
#[test]
fn the_plan_leaves_out_the_excluded_end_of_a_range() {
    let schema = schema();
    let content = Content::Json(r#"{"price":0}"#.into());
    let document = Document::extract(&schema, &content, 1 << 20).unwrap().unwrap();

    for (range, is_read) in [("[(0 1]", false), ("[-1 (0]", false), ("[0 1]", true), ("[(-1 (1]", true)] {
        let query = format!("@price:{range}");
        let words = [query.as_str()];
        let search = Search::parse(&schema, &words).unwrap();
        assert_eq!(includes(&Plan::of_search(&search), &schema, &document), is_read, "{range}");
    }
}

/// Regression test: a Greek word in capitals did not match the same word in small letters, which ends in another sigma.
#[test]
fn a_final_sigma_equals_the_other_forms() {
    assert_eq!(crate::text::lower_case("ΟΔΟΣ".as_bytes()), crate::text::lower_case("οδος".as_bytes()));
}

#[test]
fn the_first_dialect_has_another_precedence() {
    let both =
        |query| ["1", "2"].map(|dialect| run(query, &format!("NOCONTENT SORTBY price DIALECT {dialect}")));
    assert_eq!(both("-red shoes"), ["3 c b d", "1 c"]);
    assert_eq!(both("@title:running red"), ["0", "1 a"]);
    assert_eq!(both("@tags:{home} red | teapot"), ["1 b", "2 c b"]);
}

/// Returns the keys of the JSON documents that a query finds, in the order of the reply. `fields` is the schema, and the
/// parameter `p` is `ada\@example\.org`.
fn found(fields: &str, documents: &[(&'static str, &'static str)], query: &str, options: &str) -> String {
    let schema = Schema::parse(&Vec::from_iter(format!("ON JSON SCHEMA {fields}").split(' '))).unwrap();
    let words = [query, "NOCONTENT", "PARAMS", "2", "p", r"ada\@example\.org"];
    let words = Vec::from_iter(words.into_iter().chain(options.split_whitespace()));
    let search = Search::parse(&schema, &words).unwrap();

    let part = find(&search, &[Shard(&schema, documents)], None, &Meter::new(&|| false), 1 << 20).unwrap();
    show(&search.reply(vec![part])).split_once(' ').map_or("", |(_, keys)| keys).to_owned()
}

/// Regression test: `covid-19` found the documents without "19", and `2.7` those with "2" and "7".
#[test]
fn a_number_with_its_sign_and_fraction_is_one_word() {
    let documents = [
        ("a", r#"{"t":"covid vaccine"}"#),
        ("b", r#"{"t":"covid-19"}"#),
        ("c", r#"{"t":"covid \\-19"}"#),
        ("d", r#"{"t":"7 apples and 2 pears"}"#),
        ("e", r#"{"t":"python 2\\.7 1e\\-5 \\+7 \\.2"}"#),
    ];
    for (query, in_dialect_1, in_dialect_2) in [
        ("covid-19", "c", "c"),
        ("@t:-19", "c", "c"),
        ("covid -(19)", "a c", "a c"),
        ("covid --19", "a b", "a b"),
        ("-covid -19", "a b d e", ""),
        ("2.7", "e", "e"),
        ("*2.7", "e", "e"),
        ("2.7* | -1*", "c e", "c e"),
        ("1e-5", "e", "e"),
        ("+7", "d", "e"),
        (".2", "d", "e"),
        ("2.", "d", ""),
    ] {
        for (dialect, keys) in [(1, in_dialect_1), (2, in_dialect_2)] {
            let options = format!("SORTBY absent DIALECT {dialect}");
            assert_eq!(
                found("$.t AS t TEXT $.x AS absent TAG", &documents, query, &options),
                keys,
                "{query} {options}"
            );
        }
    }
}

/// Regression test: apostrophes made a phrase, so `match()` of Redis OM for Node.js missed documents.
#[test]
fn an_apostrophe_only_separates_in_the_first_dialect() {
    let both = |query| {
        let documents = [("a", r#"{"t":"she walked home","g":"red"}"#)];
        ["DIALECT 1", "DIALECT 2"]
            .map(|dialect| found("$.t AS t TEXT $.g AS g TAG", &documents, query, dialect))
    };
    assert_eq!(both("(@t:'walks')"), ["a", ""]);
    assert_eq!(both("@t:'home walked'"), ["a", ""]);
    assert_eq!(both("@t:'walked home' @g:{'red'}"), ["a", "a"]);
}

#[test]
fn parameters_lose_their_escapes() {
    let documents = [("a", r#"{"g":"ada@example.org","t":"ada\\@example\\.org"}"#)];
    for query in ["@g:{$p}", "@g:{$p*}", "@t:$p"] {
        assert_eq!(found("$.g AS g TAG $.t AS t TEXT", &documents, query, "DIALECT 2"), "a", "{query}");
    }
}

#[test]
fn only_a_tag_with_a_separator_loses_its_spaces() {
    let documents = [("a", r#"{"g":"acme"}"#), ("b", r#"{"g":"acme "}"#), ("c", r#"{"g":"acme inc"}"#)];
    for (query, whole, separated) in [
        ("@g:{acme}", "a", "a b"),
        ("@g:{ acme | other }", "a", "a b"),
        (r"@g:{acme\  }", "b", "a b"),
        (r#"@g:{"acme "}"#, "b", "a b"),
        (r"@g:{acme\ *}", "b c", "c"),
    ] {
        assert_eq!(found("$.g AS g TAG", &documents, query, "DIALECT 2"), whole, "{query}");
        assert_eq!(found("$.g AS g TAG SEPARATOR ,", &documents, query, "DIALECT 2"), separated, "{query}");
    }
}

#[test]
fn sortable_json_values_keep_their_case() {
    let documents = [("a", r#"{"t":"apple"}"#), ("p", r#"{"t":"Pear"}"#)];
    assert_eq!(found("$.t AS t TEXT SORTABLE", &documents, "*", "SORTBY t"), "p a");
}

#[test]
fn null_and_an_empty_array_are_not_missing() {
    let documents = [("absent", "{}"), ("empty", r#"{"g":[]}"#), ("null", r#"{"g":null}"#)];
    assert_eq!(found("$.g AS g TAG INDEXMISSING", &documents, "ismissing(@g)", "DIALECT 2"), "absent");

    let schema = schema();
    let content = Content::Json(r#"{"tags":null,"price":1}"#.into());
    let document = Document::extract(&schema, &content, 1 << 20).unwrap().unwrap();
    assert_eq!(Document::decode(&schema, document.encode().into()), Some(document));
}

/// Regression test: go-redis panicked, because it reads four values of `cursor_stats` by position.
#[test]
fn the_nested_figures_of_an_index_have_the_positions_of_redis() {
    let Reply::Map(entries) = crate::describe("i", &schema(), Totals::default(), 1.0) else {
        panic!("no map")
    };
    let names_in = |wanted: &str| {
        let Some((_, Reply::Map(pairs))) = entries.iter().find(|(name, _)| *name == Reply::bulk(wanted))
        else {
            panic!("no {wanted}");
        };
        Vec::from_iter(pairs.iter().map(|(name, _)| show(name))).join(" ")
    };

    assert_eq!(names_in("index_definition"), "key_type prefixes default_score");
    assert_eq!(names_in("cursor_stats"), "global_idle global_total index_capacity index_total");
    assert_eq!(
        names_in("gc_stats"),
        "bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms \
         gc_numeric_trees_missed gc_blocks_denied"
    );
}

#[test]
fn scores_follow_bm25() {
    // Two of four documents have the word, and the average length is 17 / 4. It is in the title of `b`, which has 5
    // words: ln(1 + 2.5 / 2.5) × 2 × 2.2 / (2 + 1.2 × (0.25 + 0.75 × 5 / 4.25)).
    assert_eq!(run("red", "NOCONTENT WITHSCORES"), "2 b 0.9080 a 0.6465");
    assert_eq!(run("red=>{$weight: 2}", "NOCONTENT WITHSCORES LIMIT 0 1"), "2 b 1.8160");
}

#[test]
fn results_are_sorted_paged_and_projected() {
    assert_eq!(run("*", "NOCONTENT SORTBY price DESC"), "4 a b c d");
    assert_eq!(run("*", "NOCONTENT SORTBY title LIMIT 1 2 WITHSORTKEYS"), "4 c $Teapot b $a red kettle");
    assert_eq!(run("*", "LIMIT 0 0"), "4");
    assert_eq!(run("*", "NOCONTENT INKEYS 2 b failed FILTER price 0 +inf"), "1 b");
    assert_eq!(run("kettle", "RETURN 5 price $.at[0] AS x absent"), r#"1 b ["price=25.5", "x=3"]"#);
    assert_eq!(run("teapot", "RETURN 1 $.price[*] DIALECT 3"), r#"1 c ["$.price[*]=[-3,7]"]"#);

    let nearest = "*=>[KNN 2 @at $origin AS distance]";
    assert_eq!(run(nearest, "RETURN 1 distance"), r#"2 a ["distance=0"] c ["distance=1"]"#);
    assert_eq!(run(nearest, "NOCONTENT SORTBY price LIMIT 0 1"), "2 c");
    assert_eq!(run("(-shoes)=>[KNN 2 @at $origin]", "RETURN 1 __at_score"), r#"1 b ["__at_score=25"]"#);
}

#[test]
fn errors_name_their_cause() {
    let deep = "(".repeat(100_000);
    for (query, options, expected) in [
        ("@colour:{red}", "", "Unknown field colour"),
        ("@tags:red", "", "for the TAG field tags"),
        ("@price:[1 two]", "", "'two' is not a number"),
        ("@price:[$high]", "", "No such parameter `high`"),
        ("(red", "", "expected ')'"),
        ("red)", "", "expected the end"),
        ("(red shoes)=>{$slop: 1}", "", "the attribute $slop is not supported"),
        ("*=>[KNN 1 @at $low]", "", "blob size (4)"),
        ("ismissing(@price)", "", "INDEXMISSING"),
        ("*", "HIGHLIGHT", "the option HIGHLIGHT of FT.SEARCH is not supported"),
        ("*", "SORTBY at", "Property `at`"),
        ("*", "LIMIT 1 1000000", "LIMIT exceeds"),
        (&deep, "", "at most 64 levels"),
    ] {
        let error = run(query, options);
        assert!(error.starts_with("ERR ") && error.contains(expected), "{expected}: {error}");
    }

    for (definition, expected) in [
        ("SCHEMA", "at least one field"),
        ("SCHEMA a GEO", "the type GEO of the field a is not supported"),
        ("FILTER x SCHEMA a TAG", "the option FILTER"),
        ("LANGUAGE german SCHEMA a TEXT", "the language german"),
        ("SCHEMA a TAG a TEXT", "Duplicate field"),
        ("SCHEMA a VECTOR FLAT 2 DIM 3", "needs TYPE"),
    ] {
        let error = Schema::parse(&Vec::from_iter(definition.split(' '))).unwrap_err();
        assert!(error.text().contains(expected), "{expected}: {error:?}");
    }
}

#[test]
fn a_search_stops_at_its_limits() {
    let schema = schema();
    let shards = [Shard(&schema, &DOCUMENTS)];
    let query = "-x ".repeat(5_000);
    let long = Search::parse(&schema, &[&query]).unwrap();
    assert_eq!(find(&long, &shards, None, &Meter::new(&|| true), 1 << 20), Err(timed_out()));

    let all = Search::parse(&schema, &["*"]).unwrap();
    let error = find(&all, &shards, None, &Meter::new(&|| false), 900).unwrap_err();
    assert!(error.text().contains("more than 900 bytes"), "{error:?}");
}

/// Regression test: each document of a search could take as long as a whole command.
#[test]
fn the_steps_of_paths_are_limited_by_the_size_of_the_document() {
    let content = Content::Json(("[".repeat(60) + &"]".repeat(60)).into());
    let fits = |path: &str| {
        let schema = Schema::parse(&["ON", "JSON", "SCHEMA", path, "TAG"]).unwrap();
        Document::extract(&schema, &content, 1 << 30).unwrap().is_some()
    };
    assert!(fits("$..x") && !fits("$..[?(@..[?(@..[?(@..x)])])]"));
}

#[test]
fn no_definition_or_query_causes_a_panic() {
    kvorum_testkit::fuzz_corpus("search", b"\n ()[]{}|-~*%@$\"':;=>\\0\xc3", crate::fuzz::search);
}
