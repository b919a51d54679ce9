//! `ACL`: users and their permissions. The server manages the users.

use super::help;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{AnswerFn, CommandSpec, Run, SessionCommand};
use crate::table::table;

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);
const QUIET: Flags = ANY_TIME.with(Flags::NOSCRIPT);
const ADMIN: Flags = QUIET.with(Flags::ADMIN);

/// The maximum number of bytes of a name that an error message quotes.
const NAME_SHOWN_BYTES: usize = 128;

const USER: Argument = Argument::string("username");

const fn session(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Session(run)).flags(ADMIN)
}

const fn answer(name: &'static str, arity: i32, run: AnswerFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Answer(run)).flags(QUIET)
}

pub(crate) const SPECS: &[CommandSpec] = &[CommandSpec::new("acl", -2, Group::Server, Run::Container)
    .subcommands(ACL)
    .costs("Depends on subcommand.")
    .differs(
        "All nodes of a cluster share the same users. Subcommands that change users are not allowed inside `MULTI`. The \
         rule `db=0,users` restricts a user to these namespaces, and `alldbs` removes the \
         restriction. `SCAN` and `KEYS` list only keys that the user may access; `FLUSHDB`, `FLUSHALL` and `RANDOMKEY` require \
         access to all keys.",
    )
    .docs("6.0.0", "A container for commands about users and their permissions.")];

const ACL: &[CommandSpec] = &[
    answer("acl|cat", -2, categories)
        .arguments(&[Argument::string("category").optional()])
        .costs("O(1) since the categories and commands are a fixed set.")
        .docs("6.0.0", "Lists the categories, or the commands of one."),
    session("acl|deluser", -3, SessionCommand::AclDelUser)
        .arguments(&[USER.multiple()])
        .costs("O(1) amortized time considering the typical user.")
        .differs("Closes the users' connections on all reachable nodes.")
        .docs("6.0.0", "Deletes users and closes their connections."),
    session("acl|dryrun", -4, SessionCommand::AclDryRun)
        .arguments(&[USER, Argument::string("command"), Argument::string("arg").optional().multiple()])
        .docs("7.0.0", "Checks a command against a user's rules, without running it. Some commands, such as SYNC, need further \
                        permissions when they run."),
    session("acl|genpass", -2, SessionCommand::AclGenPass)
        .flags(QUIET)
        .arguments(&[Argument::integer("bits").optional()])
        .docs("6.0.0", "Returns a new random password."),
    session("acl|getuser", 3, SessionCommand::AclGetUser)
        .arguments(&[USER])
        .costs("O(N). Where N is the number of password, command and pattern rules that the user has.")
        .docs("6.0.0", "Returns the rules of a user."),
    session("acl|list", 2, SessionCommand::AclList)
        .costs("O(N). Where N is the number of configured users.")
        .docs("6.0.0", "Lists the users with their rules, as in an ACL file."),
    session("acl|load", 2, SessionCommand::AclLoad)
        .costs("O(N). Where N is the number of configured users.")
        .differs(
            "Reads this node's `users_file` and changes the users of all nodes. A file without `default` \
             leaves that user unchanged.",
        )
        .docs(
            "6.0.0",
            "Replaces the users with those in the ACL file, but keeps `default` if the file lacks it.",
        ),
    session("acl|log", -2, SessionCommand::AclLog)
        .arguments(&[Argument::one_of(
            "operation",
            &[Argument::integer("count"), Argument::word("reset", "RESET")],
        )
        .optional()])
        .costs("O(N) with N being the number of entries shown.")
        .differs(
            "Each node logs only its own clients and the scripts that it runs. A failed login includes the \
             user name only if that user exists.",
        )
        .docs("6.0.0", "Lists this node's recent failed password logins and most of its denied commands, or clears that list."),
    session("acl|save", 2, SessionCommand::AclSave)
        .costs("O(N). Where N is the number of configured users.")
        .docs("6.0.0", "Writes all users to the ACL file."),
    session("acl|setuser", -3, SessionCommand::AclSetUser)
        .arguments(&[USER, Argument::string("rule").optional().multiple()])
        .costs("O(N). Where N is the number of rules provided.")
        .docs("6.0.0", "Creates a user or changes its rules."),
    session("acl|users", 2, SessionCommand::AclUsers)
        .costs("O(N). Where N is the number of configured users.")
        .docs("6.0.0", "Lists the names of the users."),
    session("acl|whoami", 2, SessionCommand::AclWhoAmI)
        .flags(QUIET)
        .docs("6.0.0", "Returns the user of this connection."),
    answer("acl|help", 2, explain).flags(ANY_TIME).docs("6.0.0", "Lists the subcommands of ACL."),
];

fn explain(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("acl", ACL))
}

/// Executes `ACL CAT [category]`, which lists all categories, or the commands in one category.
fn categories(args: Args<'_>) -> Result<Reply, ErrorReply> {
    let wanted = match args.from(2) {
        [] => return Ok(Reply::Array(Categories::all().map(Reply::text).collect())),
        [name] => Categories::named(name).ok_or_else(|| {
            let name = String::from_utf8_lossy(name.get(..NAME_SHOWN_BYTES).unwrap_or(name)).into_owned();
            ErrorReply::new(format!("ERR Unknown category '{name}'"))
        })?,
        _ => {
            let name = String::from_utf8_lossy(args.at(1));
            let text =
                format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP.");
            return Err(ErrorReply::new(text));
        }
    };

    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let names = all.filter(|spec| spec.all_categories().has(wanted)).map(|spec| Reply::text(spec.name));
    Ok(Reply::Array(names.collect()))
}
