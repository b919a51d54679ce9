//! `FUNCTION …`: libraries of functions.

use crate::acl::Rights;
use crate::base::endpoint::Endpoint;
use bytes::Bytes;
use kvorum_model::{Args, Case, ErrorReply, Reply, SessionCommand, glob_match};
use kvorum_node::{Libraries, LibraryRow, Node, RestorePolicy, SentTo};

/// `FUNCTION LOAD [REPLACE] code`, `FUNCTION DELETE name`, `FUNCTION FLUSH [ASYNC | SYNC]`,
/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`.
///
/// Each changes the libraries on all nodes. A Redis Cluster client sends the same command to every primary, so the node
/// is told which kind of client this is. A user who is restricted to some namespaces is recorded as the owner of a
/// library.
pub(crate) async fn change(
    node: &Node,
    endpoint: Endpoint,
    rights: &Rights,
    command: SessionCommand,
    args: Args<'_>,
) -> Result<Reply, ErrorReply> {
    let sent_to = if endpoint == Endpoint::RespCluster { SentTo::AllPrimaries } else { SentTo::OneNode };
    match command {
        SessionCommand::FunctionLoad => {
            return load(node, args, owner(rights, "function|load"), sent_to).await;
        }
        SessionCommand::FunctionDelete => node.delete_library(args.at(2), sent_to).await?,
        SessionCommand::FunctionRestore => {
            let policy = match args.from(3) {
                [] => RestorePolicy::default(),
                [word] if word.eq_ignore_ascii_case(b"FLUSH") => RestorePolicy::Flush,
                [word] if word.eq_ignore_ascii_case(b"APPEND") => RestorePolicy::Append,
                [word] if word.eq_ignore_ascii_case(b"REPLACE") => RestorePolicy::Replace,
                [_] => {
                    return Err(ErrorReply::new(
                        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                    ));
                }
                _ => return Err(unknown("restore")),
            };

            let owner = owner(rights, "function|restore");
            node.restore_libraries(Bytes::copy_from_slice(args.at(2)), policy, owner, sent_to).await?;
        }
        // The remaining command is `FUNCTION FLUSH`, whose option makes no difference.
        _ => {
            match args.from(2) {
                [] => {}
                [word] if word.eq_ignore_ascii_case(b"ASYNC") || word.eq_ignore_ascii_case(b"SYNC") => {}
                [_] => return Err(ErrorReply::new("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
                _ => return Err(unknown("flush")),
            }
            node.flush_libraries(sent_to).await?;
        }
    }
    Ok(Reply::Ok)
}

/// Returns the user's name, if the user may run `command` only in some namespaces.
fn owner(rights: &Rights, command: &str) -> Option<String> {
    let is_restricted = !rights.is_all() && !rights.may_observe_all(command);
    is_restricted.then(|| rights.user().escape_ascii().to_string())
}

/// The error for excess arguments of a subcommand.
fn unknown(subcommand: &str) -> ErrorReply {
    let text =
        format!("ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try FUNCTION HELP.");
    ErrorReply::new(text)
}

/// Executes `FUNCTION LOAD [REPLACE] code`, and returns the name of the library. `owner` is set for a user who is
/// restricted to some namespaces.
async fn load(
    node: &Node,
    args: Args<'_>,
    owner: Option<String>,
    sent_to: SentTo,
) -> Result<Reply, ErrorReply> {
    let Some((text, options)) = args.from(2).split_last() else { return Err(unknown("load")) };
    if let Some(option) = options.iter().find(|option| !option.eq_ignore_ascii_case(b"REPLACE")) {
        let option = String::from_utf8_lossy(option);
        return Err(ErrorReply::new(format!("ERR Unknown option given: {option}")));
    }

    let replaces = !options.is_empty();
    let name = node.load_library(Bytes::copy_from_slice(text), replaces, owner, sent_to).await?;
    Ok(Reply::Bulk(name.into()))
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`.
pub(crate) fn list(node: &Node, args: Args<'_>) -> Result<Reply, ErrorReply> {
    let mut pattern = None;
    let mut with_code = false;
    let mut words = args.from(2).iter();
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"WITHCODE") && !with_code {
            with_code = true;
        } else if word.eq_ignore_ascii_case(b"LIBRARYNAME") && pattern.is_none() {
            let given =
                words.next().ok_or_else(|| ErrorReply::new("ERR library name argument was not given"))?;
            pattern = Some(*given);
        } else {
            return Err(ErrorReply::new(format!("ERR Unknown argument {}", String::from_utf8_lossy(word))));
        }
    }

    let is_listed =
        |name: &str| pattern.is_none_or(|pattern| glob_match(pattern, name.as_bytes(), Case::Ignored));
    Ok(node.libraries(|all| {
        let all = all.rows.iter().filter(|(name, _)| is_listed(name));
        Reply::Array(all.map(|(name, row)| library(name, row, with_code)).collect())
    }))
}

/// Describes one library of functions for the reply to `FUNCTION LIST`.
fn library(name: &str, row: &LibraryRow, with_code: bool) -> Reply {
    let functions = row.functions.iter().map(|function| {
        let description = function.description.as_ref().map_or(Reply::Nil, Reply::bulk);
        let flags = function.flags.iter().map(|flag| Reply::Simple(flag.clone().into()));
        Reply::Map(vec![
            (Reply::text("name"), Reply::bulk(&function.name)),
            (Reply::text("description"), description),
            (Reply::text("flags"), Reply::Set(flags.collect())),
        ])
    });

    let mut pairs = vec![
        (Reply::text("library_name"), Reply::bulk(name)),
        (Reply::text("engine"), Reply::text("LUA")),
        (Reply::text("functions"), Reply::Array(functions.collect())),
    ];
    if with_code {
        pairs.push((Reply::text("library_code"), Reply::Bulk(row.text.clone())));
    }
    Reply::Map(pairs)
}

/// Executes `FUNCTION STATS`: describes the function that is running on this node, if any, and counts the libraries and
/// their functions. A running `EVAL` script is not reported.
pub(crate) fn stats(node: &Node) -> Reply {
    let running = node.running_script().filter(|code| code.is_function).map_or(Reply::Nil, |code| {
        let duration = i64::try_from(code.duration_ms()).unwrap_or(i64::MAX);
        Reply::Map(vec![
            (Reply::text("name"), Reply::bulk(&code.name)),
            (Reply::text("command"), Reply::Array(code.words.into_iter().map(Reply::Bulk).collect())),
            (Reply::text("duration_ms"), Reply::Integer(duration)),
        ])
    });

    let counts = |all: &Libraries| (all.rows.len(), all.rows.values().map(|row| row.functions.len()).sum());
    let (libraries, functions) = node.libraries(counts);
    let counts = vec![
        (Reply::text("libraries_count"), Reply::count(libraries)),
        (Reply::text("functions_count"), Reply::count(functions)),
    ];

    Reply::Map(vec![
        (Reply::text("running_script"), running),
        (Reply::text("engines"), Reply::Map(vec![(Reply::text("LUA"), Reply::Map(counts))])),
    ])
}
