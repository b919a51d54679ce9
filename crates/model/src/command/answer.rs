//! `COMMAND` and its subcommands, whose replies are derived from the command table.

use crate::args::Args;
use crate::catalogue;
use crate::error::ErrorReply;
use crate::glob::{Case, glob_match};
use crate::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::flags::{Categories, Flags};
use crate::spec::keys::{KeyPlace, KeySpec};
use crate::table::{find, lookup, resolve, table};

pub(super) fn command(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::Array(table().iter().map(catalogue::info).collect()))
}

pub(super) fn command_count(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::count(table().len()))
}

pub(super) fn command_info(args: Args<'_>) -> Result<Reply, ErrorReply> {
    if args.len() == 2 {
        return command(args);
    }

    let describe = |name: &&[u8]| find(name).map_or(Reply::Nil, catalogue::info);
    Ok(Reply::Array(args.from(2).iter().map(describe).collect()))
}

pub(super) fn command_docs(args: Args<'_>) -> Result<Reply, ErrorReply> {
    let document = |spec: &CommandSpec| (Reply::text(spec.name), catalogue::docs(spec));
    Ok(Reply::Map(if args.len() == 2 {
        table().iter().map(document).collect()
    } else {
        args.from(2).iter().filter_map(|name| find(name)).map(document).collect()
    }))
}

/// Executes `COMMAND LIST [FILTERBY MODULE|ACLCAT|PATTERN value]`, which lists the names of commands and subcommands.
pub(super) fn command_list(args: Args<'_>) -> Result<Reply, ErrorReply> {
    let wanted: Box<dyn Fn(&CommandSpec) -> bool> = match args.from(2) {
        [] => Box::new(|_| true),
        [by, what, value] if by.eq_ignore_ascii_case(b"FILTERBY") => {
            if what.eq_ignore_ascii_case(b"MODULE") {
                // All commands are built in, so none belongs to a module.
                Box::new(|_| false)
            } else if what.eq_ignore_ascii_case(b"ACLCAT") {
                let category = Categories::named(value);
                Box::new(move |spec| category.is_some_and(|one| spec.all_categories().has(one)))
            } else if what.eq_ignore_ascii_case(b"PATTERN") {
                Box::new(move |spec| glob_match(value, spec.name.as_bytes(), Case::Ignored))
            } else {
                return Err(ErrorReply::syntax());
            }
        }
        _ => return Err(ErrorReply::syntax()),
    };

    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    Ok(Reply::Array(all.filter(|spec| wanted(spec)).map(|spec| Reply::text(spec.name)).collect()))
}

/// Resolves the command that `COMMAND GETKEYS` or `GETKEYSANDFLAGS` asks about, which begins at word 2, and returns its
/// specification and its words. Fails if it is unknown or malformed, or takes no keys.
fn queried_command<'r>(args: Args<'r>) -> Result<(&'static CommandSpec, Args<'r>), ErrorReply> {
    let words = Args::new(args.from(2));
    let is_known = lookup(words.name()).is_some_and(|spec| {
        spec.subcommands.is_empty()
            || words.get(1).is_none_or(|sub| crate::table::subcommand(spec, sub).is_some())
    });
    if !is_known {
        return Err(ErrorReply::new("ERR Invalid command specified"));
    }

    let spec = resolve(words)
        .map_err(|_| ErrorReply::new("ERR Invalid number of arguments specified for command"))?;
    if !spec.takes_keys() {
        return Err(ErrorReply::new("ERR The command has no key arguments"));
    }

    // A key count among the arguments, as in `ZUNION numkeys …`, must select at least one key.
    let has_wrong_count =
        |keys: &KeySpec| matches!(keys.place, KeyPlace::Counted { .. }) && keys.words(words).next().is_none();
    let lacks_keys = spec.keys_of(words).next().is_none() || spec.key_specs.iter().any(has_wrong_count);
    if lacks_keys && !spec.flags.has(Flags::NO_MANDATORY_KEYS) {
        return Err(ErrorReply::new("ERR Invalid arguments specified for command"));
    }
    Ok((spec, words))
}

pub(super) fn command_getkeys(args: Args<'_>) -> Result<Reply, ErrorReply> {
    let (spec, words) = queried_command(args)?;
    Ok(Reply::Array(spec.keys_of(words).map(Reply::bulk).collect()))
}

/// Executes `COMMAND GETKEYSANDFLAGS`, which returns each key of a command with its access flags. Without key
/// specifications, all keys have the same flags, which may depend on the command's options.
pub(super) fn command_getkeysandflags(args: Args<'_>) -> Result<Reply, ErrorReply> {
    let (spec, words) = queried_command(args)?;
    let describe = |key, access| Reply::Array(vec![Reply::bulk(key), catalogue::key_flags(access)]);
    Ok(Reply::Array(if spec.key_specs.is_empty() {
        let access = spec.key_access.map_or(spec.key_flags, |access| access(words));
        spec.keys_of(words).map(|key| describe(key, access)).collect()
    } else {
        let keys =
            |key_spec: &'static KeySpec| key_spec.words(words).map(|key| describe(key, key_spec.access));
        spec.key_specs.iter().flat_map(keys).collect()
    }))
}
