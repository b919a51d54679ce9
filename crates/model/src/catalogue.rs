//! The replies of `COMMAND INFO` and `COMMAND DOCS`, in the format of Redis 7.2.

use crate::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::argument::{Argument, ArgumentKind};
use crate::spec::flags::Flags;
use crate::spec::keys::{KeyPlace, KeySpec};

fn simple(text: &'static str) -> Reply {
    Reply::Simple(text.into())
}

/// Returns the description of one command in the replies of `COMMAND` and `COMMAND INFO`.
pub(crate) fn info(spec: &CommandSpec) -> Reply {
    let categories = spec.all_categories();
    let is_movable = spec.key_specs.iter().any(KeySpec::is_movable);
    let flags = if is_movable { spec.flags.with(Flags::MOVABLE_KEYS) } else { spec.flags };
    // For a command without keys at fixed indexes, the first key, last key and key step are all reported as
    // 0.
    let place = |number: i32| Reply::Integer(if spec.first_key == 0 { 0 } else { number.into() });

    Reply::Array(vec![
        Reply::text(spec.name),
        Reply::Integer(spec.arity.into()),
        Reply::Set(flags.names().map(simple).collect()),
        place(spec.first_key),
        place(spec.last_key),
        place(spec.key_step),
        Reply::Set(categories.names().map(|name| Reply::Simple(format!("@{name}").into())).collect()),
        Reply::Array(spec.tips.iter().map(|tip| Reply::text(tip)).collect()),
        Reply::Array(key_specifications(spec)),
        Reply::Array(spec.subcommands.iter().map(info).collect()),
    ])
}

/// The access flags of keys, as a set.
pub(crate) fn key_flags(access: &'static [&'static str]) -> Reply {
    Reply::Set(access.iter().map(|flag| simple(flag)).collect())
}

fn field(name: &'static str, value: Reply) -> (Reply, Reply) {
    (Reply::text(name), value)
}

/// Builds one section of a key specification in the reply of `COMMAND INFO`: a map of `type` (`name`) and
/// `spec` (`fields`).
fn typed(name: &'static str, fields: &[(&'static str, Reply)]) -> Reply {
    let fields = fields.iter().map(|(name, value)| field(name, value.clone())).collect();
    Reply::Map(vec![field("type", Reply::text(name)), field("spec", Reply::Map(fields))])
}

/// Returns the key specifications of a command for `COMMAND INFO`. If it declares none, one is derived from its first
/// key, last key and key step, unless it has no keys.
fn key_specifications(spec: &CommandSpec) -> Vec<Reply> {
    if !spec.key_specs.is_empty() {
        return spec.key_specs.iter().map(key_specification).collect();
    }
    if spec.first_key == 0 {
        return Vec::new();
    }

    vec![specification(
        spec.key_flags,
        at_index(spec.first_key),
        in_range(spec.first_key, spec.last_key, spec.key_step, 0),
    )]
}

/// Describes one group of a command's keys for `COMMAND INFO`: where to begin the search, and how to find the keys from
/// there.
fn key_specification(spec: &KeySpec) -> Reply {
    let keyword = |word: &'static str, from: usize| {
        typed("keyword", &[("keyword", Reply::text(word)), ("startfrom", Reply::count(from))])
    };

    let (begin, find) = match spec.place {
        KeyPlace::Range { first, last } => (at_index(first), in_range(first, last, 1, 0)),
        KeyPlace::Counted { count, step } => {
            let fields = [("keynumidx", 0), ("firstkey", 1), ("keystep", step)];
            let index = typed("index", &[("index", Reply::count(count))]);
            (index, typed("keynum", &fields.map(|(name, number)| (name, Reply::count(number)))))
        }
        // The arguments of `in_range` are the first key, the last key, the step and the limit. Here the keys are the first
        // half of the words after the keyword, as in `XREAD`.
        KeyPlace::HalfAfter { word, from } => (keyword(word, from), in_range(1, -1, 1, 2)),
        // A single key follows the keyword.
        KeyPlace::Option { word, from, .. } => (keyword(word, from), in_range(1, 1, 1, 0)),
        KeyPlace::Unknown(_) | KeyPlace::Made(_) => (typed("unknown", &[]), typed("unknown", &[])),
    };
    specification(spec.access, begin, find)
}

fn specification(access: &'static [&'static str], begin: Reply, find: Reply) -> Reply {
    Reply::Map(vec![
        field("flags", key_flags(access)),
        field("begin_search", begin),
        field("find_keys", find),
    ])
}

fn at_index(first: i32) -> Reply {
    typed("index", &[("index", Reply::Integer(first.into()))])
}

/// Describes a range of keys. Redis gives the last key relative to the first one, unless it is negative and
/// thus relative to the end of the command. A `limit` of 2 means that only the first half of the words are
/// keys.
fn in_range(first: i32, last: i32, step: i32, limit: i64) -> Reply {
    let last = if last >= 0 { last - first } else { last };
    let fields = [("lastkey", last.into()), ("keystep", step.into()), ("limit", limit)];
    typed("range", &fields.map(|(name, number)| (name, Reply::Integer(number))))
}

/// Returns the documentation of one command in the reply of `COMMAND DOCS`.
pub(crate) fn docs(spec: &CommandSpec) -> Reply {
    let mut fields = vec![
        (Reply::text("summary"), Reply::text(spec.summary)),
        (Reply::text("since"), Reply::text(spec.since)),
        (Reply::text("group"), Reply::text(spec.group.name())),
        (Reply::text("complexity"), Reply::text(spec.complexity)),
    ];

    if let Some((since, instead)) = spec.deprecated {
        fields.push((Reply::text("doc_flags"), Reply::Set(vec![simple("deprecated")])));
        fields.push((Reply::text("deprecated_since"), Reply::text(since)));
        fields.push((Reply::text("replaced_by"), Reply::text(instead)));
    }
    if !spec.arguments.is_empty() {
        let arguments = spec.arguments.iter().map(argument).collect();
        fields.push((Reply::text("arguments"), Reply::Array(arguments)));
    }
    if !spec.subcommands.is_empty() {
        let subcommands = spec.subcommands.iter().map(|sub| (Reply::text(sub.name), docs(sub)));
        fields.push((Reply::text("subcommands"), Reply::Map(subcommands.collect())));
    }
    Reply::Map(fields)
}

/// Describes an argument of a command, including nested ones, for `COMMAND DOCS`.
fn argument(argument: &Argument) -> Reply {
    let mut fields = vec![
        (Reply::text("name"), Reply::text(argument.name)),
        (Reply::text("type"), Reply::text(argument.kind.name())),
    ];

    if !matches!(argument.kind, ArgumentKind::OneOf | ArgumentKind::Block) {
        fields.push((Reply::text("display_text"), Reply::text(argument.shown_name())));
    }
    if argument.kind == ArgumentKind::Key || argument.key_spec != 0 {
        fields.push((Reply::text("key_spec_index"), Reply::count(argument.key_spec)));
    }
    if let Some(token) = argument.token {
        fields.push((Reply::text("token"), Reply::text(token)));
    }
    if let Some(since) = argument.since {
        fields.push((Reply::text("since"), Reply::text(since)));
    }

    let flags = [
        (argument.optional, "optional"),
        (argument.multiple, "multiple"),
        (argument.multiple_token, "multiple_token"),
    ];
    let flags: Vec<_> = flags.into_iter().filter(|(set, _)| *set).map(|(_, name)| simple(name)).collect();
    if !flags.is_empty() {
        fields.push((Reply::text("flags"), Reply::Set(flags)));
    }

    if !argument.arguments.is_empty() {
        let inner = argument.arguments.iter().map(self::argument).collect();
        fields.push((Reply::text("arguments"), Reply::Array(inner)));
    }
    Reply::Map(fields)
}
