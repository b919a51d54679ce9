//! The commands that define and search indexes. The server executes them.

use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, Run, SessionCommand};

/// These commands wait for the disk and for other nodes, so neither scripts nor transactions may contain them.
const WAITS: Flags = Flags::NOSCRIPT.with(Flags::NO_MULTI);
const READS: Flags = WAITS.with(Flags::READONLY);
const WRITES: Flags = WAITS.with(Flags::WRITE);

const INDEX: Argument = Argument::string("index");

const fn spec(name: &'static str, arity: i32, run: SessionCommand, flags: Flags) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Search, Run::Session(run))
        .flags(flags)
        .category(Categories::SEARCH)
        .available(Available::No)
        .uses_namespace(|_| true)
}

const fn flag(name: &'static str, token: &'static str) -> Argument {
    Argument::word(name, token).optional()
}

/// A count, and that many words.
const COUNTED: &[Argument] =
    &[Argument::integer("count"), Argument::string("argument").optional().multiple()];

const fn counted(name: &'static str, token: &'static str) -> Argument {
    Argument::block(name, COUNTED).token(token).optional()
}

const LANGUAGE: Argument = Argument::string("language").token("LANGUAGE").optional();

const CREATE: &[Argument] = &[
    INDEX,
    Argument::one_of("data-type", &[Argument::word("hash", "HASH"), Argument::word("json", "JSON")])
        .token("ON")
        .optional(),
    counted("prefixes", "PREFIX"),
    LANGUAGE,
    Argument::string("score").token("SCORE").optional(),
    flag("maxtextfields", "MAXTEXTFIELDS"),
    flag("nohl", "NOHL"),
    counted("stopwords", "STOPWORDS"),
    Argument::word("schema", "SCHEMA"),
    Argument::block(
        "field",
        &[
            Argument::string("identifier"),
            Argument::string("name").token("AS").optional(),
            Argument::one_of(
                "type",
                &[
                    Argument::word("text", "TEXT"),
                    Argument::word("tag", "TAG"),
                    Argument::word("numeric", "NUMERIC"),
                    Argument::word("vector", "VECTOR"),
                ],
            ),
            Argument::string("option").optional().multiple(),
        ],
    )
    .multiple(),
];

const SEARCH: &[Argument] = &[
    INDEX,
    Argument::string("query"),
    flag("nocontent", "NOCONTENT"),
    flag("verbatim", "VERBATIM"),
    flag("withscores", "WITHSCORES"),
    flag("withsortkeys", "WITHSORTKEYS"),
    Argument::block("filter", &[Argument::string("field"), Argument::string("min"), Argument::string("max")])
        .token("FILTER")
        .optional()
        .multiple_with_token(),
    counted("keys", "INKEYS"),
    counted("fields", "INFIELDS"),
    counted("returned", "RETURN"),
    LANGUAGE,
    Argument::one_of("scorer", &[Argument::word("bm25std", "BM25STD")]).token("SCORER").optional(),
    Argument::block(
        "sort",
        &[
            Argument::string("field"),
            Argument::one_of("order", &[Argument::word("asc", "ASC"), Argument::word("desc", "DESC")])
                .optional(),
        ],
    )
    .token("SORTBY")
    .optional(),
    Argument::one_of(
        "counting",
        &[Argument::word("withcount", "WITHCOUNT"), Argument::word("withoutcount", "WITHOUTCOUNT")],
    )
    .optional(),
    Argument::block("limit", &[Argument::integer("offset"), Argument::integer("count")])
        .token("LIMIT")
        .optional(),
    Argument::integer("milliseconds").token("TIMEOUT").optional(),
    counted("parameters", "PARAMS"),
    Argument::integer("dialect").token("DIALECT").optional(),
];

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("ft.create", -5, SessionCommand::IndexCreate, WRITES)
        .arguments(CREATE)
        .differs(
            "Works in strong namespaces, not only in database 0. Has no `GEO` and `GEOSHAPE` fields, and \
             only English stemming. Several options are refused, such as `FILTER`, `TEMPORARY` and \
             `PHONETIC`.",
        )
        .docs("1.0.0", "Defines an index over the hashes or JSON documents with some prefixes."),
    spec("ft.search", -3, SessionCommand::Search, READS)
        .arguments(SEARCH)
        .costs("O(N) where N is the number of documents that match the most selective condition.")
        .differs("Sees every acknowledged write to keys whose names have at most 32 KiB, and finds nearest vectors exactly. Fails at its timeout \
                  instead of returning partial results. Not allowed in transactions and scripts.")
        .docs("1.0.0", "Finds the documents of an index that match a query."),
    spec("ft.info", 2, SessionCommand::IndexInfo, READS)
        .arguments(&[INDEX])
        .differs("The figures about memory are always 0.")
        .docs("1.0.0", "Returns the definition of an index and its number of documents."),
    spec("ft._list", -1, SessionCommand::IndexList, READS)
        .arguments(&[flag("withdefinitions", "WITHDEFINITIONS")])
        .costs("O(N) where N is the number of indexes.")
        .docs("2.0.0", "Returns the names of the namespace's indexes whose keys the user may read through patterns such as `~prefix*`. With WITHDEFINITIONS, each is an array of the arguments of FT.CREATE. After ASOF, it includes those that a flush has dropped since."),
    spec("ft.dropindex", -2, SessionCommand::IndexDrop, WRITES)
        .category(Categories::SEARCH.with(Categories::DANGEROUS))
        .arguments(&[INDEX, flag("delete-documents", "DD")])
        .costs("O(1), or O(N) with DD where N is the number of documents.")
        .docs("2.0.0", "Deletes an index, and optionally its documents."),
];
