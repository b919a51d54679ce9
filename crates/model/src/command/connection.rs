//! Commands that concern the connection.

use super::help;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{AnswerFn, CommandSpec, Run, SessionCommand};

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);
const QUIET: Flags = ANY_TIME.with(Flags::NOSCRIPT);
const BEFORE_AUTH: Flags = QUIET.with(Flags::FAST).with(Flags::NO_AUTH).with(Flags::ALLOW_BUSY);

const fn session(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Connection, Run::Session(run)).category(Categories::CONNECTION)
}

const fn answer(name: &'static str, arity: i32, run: AnswerFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Connection, Run::Answer(run)).category(Categories::CONNECTION)
}

const CREDENTIALS: &[Argument] = &[Argument::string("username"), Argument::string("password")];

pub(crate) const SPECS: &[CommandSpec] = &[
    answer("ping", -1, ping)
        .flags(Flags::FAST)
        .arguments(&[Argument::string("message").optional()])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("1.0.0", "Answers PONG, or the message."),
    answer("echo", 2, echo)
        .flags(ANY_TIME.with(Flags::FAST))
        .arguments(&[Argument::string("message")])
        .docs("1.0.0", "Answers the message."),
    session("select", 2, SessionCommand::Select)
        .flags(ANY_TIME.with(Flags::FAST))
        .arguments(&[Argument::integer("index")])
        .differs("Takes 0 to 15, and the names of other namespaces.")
        .docs("1.0.0", "Chooses the namespace that the connection works on."),
    session("auth", -2, SessionCommand::Auth)
        .flags(BEFORE_AUTH)
        .arguments(&[Argument::string("username").since("6.0.0").optional(), Argument::string("password")])
        .costs("O(N) where N is the number of passwords defined for the user.")
        .docs("1.0.0", "Says who the connection belongs to."),
    session("hello", -1, SessionCommand::Hello)
        .flags(BEFORE_AUTH)
        .arguments(&[Argument::block(
            "arguments",
            &[
                Argument::integer("protover"),
                Argument::block("auth", CREDENTIALS).token("AUTH").optional(),
                Argument::string("clientname").token("SETNAME").optional(),
            ],
        )
        .optional()])
        .docs("6.0.0", "Chooses the protocol version and tells about the server."),
    session("quit", -1, SessionCommand::Quit)
        .flags(BEFORE_AUTH)
        .deprecated("7.2.0", "just closing the connection")
        .docs("1.0.0", "Closes the connection."),
    session("reset", 1, SessionCommand::Reset)
        .flags(BEFORE_AUTH)
        .docs("6.2.0", "Makes the connection as if it were new."),
    CommandSpec::new("client", -2, Group::Connection, Run::Container)
        .category(Categories::NONE)
        .subcommands(CLIENT)
        .costs("Depends on subcommand.")
        .docs("2.4.0", "A container for commands about connections."),
];

const ON_OR_OFF: &[Argument] =
    &[Argument::one_of("enabled", &[Argument::word("on", "ON"), Argument::word("off", "OFF")])];

/// The filters of `CLIENT KILL`.
const KILLED: &[Argument] = &[
    Argument::integer("client-id").token("ID").since("2.8.12"),
    Argument::one_of(
        "client-type",
        &[
            Argument::word("normal", "NORMAL"),
            Argument::word("master", "MASTER"),
            Argument::word("replica", "REPLICA"),
            Argument::word("pubsub", "PUBSUB"),
        ],
    )
    .token("TYPE")
    .since("2.8.12"),
    Argument::string("username").token("USER"),
    Argument::string("addr").shown_as("ip:port").token("ADDR"),
    Argument::string("laddr").shown_as("ip:port").token("LADDR").since("6.2.0"),
    Argument::one_of("skipme", &[Argument::word("yes", "YES"), Argument::word("no", "NO")]).token("SKIPME"),
];

const CLIENT: &[CommandSpec] = &[
    session("client|id", 2, SessionCommand::ClientId)
        .flags(QUIET)
        .docs("5.0.0", "Returns the number of the connection."),
    session("client|getname", 2, SessionCommand::ClientGetName)
        .flags(QUIET)
        .docs("2.6.9", "Returns the name of the connection."),
    session("client|setname", 3, SessionCommand::ClientSetName)
        .flags(QUIET)
        .arguments(&[Argument::string("connection-name")])
        .docs("2.6.9", "Gives the connection a name."),
    session("client|setinfo", 4, SessionCommand::ClientSetInfo)
        .flags(QUIET)
        .arguments(&[Argument::one_of(
            "attr",
            &[Argument::string("libname").token("LIB-NAME"), Argument::string("libver").token("LIB-VER")],
        )])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("7.2.0", "Tells which client library the connection is used by."),
    session("client|requestid", 3, SessionCommand::ClientRequestId)
        .flags(QUIET)
        .arguments(&[Argument::string("request-id")])
        .docs(
            super::OWN,
            "Names the next command or transaction that writes: executed once, however often it comes under this name.",
        ),
    session("client|trace", 3, SessionCommand::ClientTrace)
        .flags(QUIET)
        .arguments(&[Argument::string("trace-id")])
        .docs(
            super::OWN,
            "Names the trace that the next commands belong to, for the log of slow commands; empty: none.",
        ),
    session("client|info", 2, SessionCommand::ClientInfo)
        .flags(QUIET)
        .tips(&["nondeterministic_output"])
        .docs("6.2.0", "Tells about the connection."),
    session("client|list", -2, SessionCommand::ClientList)
        .flags(QUIET.with(Flags::ADMIN))
        .arguments(&[
            Argument::one_of(
                "client-type",
                &[
                    Argument::word("normal", "NORMAL"),
                    Argument::word("master", "MASTER"),
                    Argument::word("replica", "REPLICA"),
                    Argument::word("pubsub", "PUBSUB"),
                ],
            )
            .token("TYPE")
            .since("5.0.0")
            .optional(),
            Argument::integer("client-id").token("ID").since("6.2.0").optional().multiple(),
        ])
        .tips(&["nondeterministic_output"])
        .costs("O(N) where N is the number of client connections.")
        .docs("2.4.0", "Tells about the open connections."),
    session("client|kill", -3, SessionCommand::ClientKill)
        .flags(QUIET.with(Flags::ADMIN))
        .arguments(&[Argument::one_of(
            "filter",
            &[
                Argument::string("old-format").shown_as("ip:port"),
                Argument::one_of("new-format", KILLED).multiple(),
            ],
        )])
        .costs("O(N) where N is the number of client connections.")
        .docs("2.4.0", "Closes connections."),
    session("client|pause", -3, SessionCommand::ClientPause)
        .flags(QUIET.with(Flags::ADMIN))
        .arguments(&[
            Argument::integer("timeout"),
            Argument::one_of("mode", &[Argument::word("write", "WRITE"), Argument::word("all", "ALL")])
                .since("6.2.0")
                .optional(),
        ])
        .differs("Holds clients of the Redis protocol at this node; `CLIENT UNPAUSE` and `PAUSE` are never held.")
        .docs("3.0.0", "Lets the commands of clients wait."),
    session("client|unpause", 2, SessionCommand::ClientUnpause)
        .flags(QUIET.with(Flags::ADMIN))
        .costs("O(N) where N is the number of clients that wait.")
        .docs("6.2.0", "Lets clients go on that CLIENT PAUSE holds."),
    session("client|unblock", -3, SessionCommand::ClientUnblock)
        .flags(QUIET.with(Flags::ADMIN))
        .arguments(&[
            Argument::integer("client-id"),
            Argument::one_of(
                "unblock-type",
                &[Argument::word("timeout", "TIMEOUT"), Argument::word("error", "ERROR")],
            )
            .optional(),
        ])
        .costs("O(log N) where N is the number of client connections")
        .differs("Not for `WAIT`; only for clients of this node.")
        .docs("5.0.0", "Ends the wait of a client for elements."),
    session("client|reply", 3, SessionCommand::ClientReply)
        .flags(QUIET)
        .arguments(&[Argument::one_of(
            "action",
            &[Argument::word("on", "ON"), Argument::word("off", "OFF"), Argument::word("skip", "SKIP")],
        )])
        .docs("3.2.0", "Says whether the connection gets replies."),
    session("client|no-evict", 3, SessionCommand::ClientNoEvict)
        .flags(QUIET.with(Flags::ADMIN))
        .arguments(ON_OR_OFF)
        .docs("7.0.0", "Keeps the connection open when clients have too much in hand together: others are closed."),
    session("client|no-touch", 3, SessionCommand::ClientNoTouch)
        .flags(QUIET)
        .arguments(ON_OR_OFF)
        .differs("Is shown in `CLIENT LIST`; no command changes access times, as there are none.")
        .docs("7.2.0", "Says whether commands change the access times of keys."),
    session("client|tracking", -3, SessionCommand::ClientTracking)
        .flags(QUIET)
        .arguments(&[
            Argument::one_of("status", &[Argument::word("on", "ON"), Argument::word("off", "OFF")]),
            Argument::integer("client-id").token("REDIRECT").optional(),
            Argument::string("prefix").token("PREFIX").optional().multiple_with_token(),
            Argument::word("bcast", "BCAST").optional(),
            Argument::word("optin", "OPTIN").optional(),
            Argument::word("optout", "OPTOUT").optional(),
            Argument::word("noloop", "NOLOOP").optional(),
        ])
        .differs("Not inside `MULTI`.")
        .docs("6.0.0", "Says whether the client is told when keys that it has read are written."),
    session("client|trackinginfo", 2, SessionCommand::ClientTrackingInfo)
        .flags(QUIET)
        .docs("6.2.0", "Tells how the connection is told of written keys."),
    session("client|caching", 3, SessionCommand::ClientCaching)
        .flags(QUIET)
        .arguments(&[Argument::one_of("mode", &[Argument::word("yes", "YES"), Argument::word("no", "NO")])])
        .docs("6.0.0", "Says whether copies are kept of what the next command reads."),
    session("client|getredir", 2, SessionCommand::ClientGetRedir)
        .flags(QUIET)
        .docs("6.0.0", "Returns the connection that is told of written keys in place of this one."),
    answer("client|help", 2, client_help)
        .flags(ANY_TIME)
        .docs("5.0.0", "Explains the subcommands of CLIENT."),
];

fn client_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("client", CLIENT))
}

fn ping(args: Args<'_>) -> Result<Reply, ErrorReply> {
    match args.from(1) {
        [] => Ok(Reply::Simple("PONG".into())),
        [message] => Ok(Reply::bulk(message)),
        _ => Err(ErrorReply::wrong_arity("ping")),
    }
}

fn echo(args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(Reply::bulk(args.at(1)))
}
