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
        .docs("1.0.0", "Returns PONG, or the given message."),
    answer("echo", 2, echo)
        .flags(ANY_TIME.with(Flags::FAST))
        .arguments(&[Argument::string("message")])
        .docs("1.0.0", "Returns the given message."),
    session("select", 2, SessionCommand::Select)
        .flags(ANY_TIME.with(Flags::FAST))
        .arguments(&[Argument::integer("index")])
        .differs(
            "Accepts a number below the setting `databases`, or the name of a namespace. The \
             `--resp-cluster` listener accepts only 0.",
        )
        .docs("1.0.0", "Selects the connection's namespace."),
    session("auth", -2, SessionCommand::Auth)
        .flags(BEFORE_AUTH)
        .arguments(&[Argument::string("username").since("6.0.0").optional(), Argument::string("password")])
        .costs("O(N) where N is the number of passwords defined for the user.")
        .docs("1.0.0", "Authenticates the connection."),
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
        .docs("6.0.0", "Selects the protocol version and returns information about the server."),
    session("quit", -1, SessionCommand::Quit)
        .flags(BEFORE_AUTH)
        .deprecated("7.2.0", "just closing the connection")
        .docs("1.0.0", "Closes the connection."),
    session("ready", 1, SessionCommand::Ready).flags(BEFORE_AUTH).tips(&["nondeterministic_output"]).docs(
        super::SINCE_0_5,
        "Returns 1 if the node is ready, as `/readyz` reports it, and otherwise 0. Needs no password.",
    ),
    session("reset", 1, SessionCommand::Reset)
        .flags(BEFORE_AUTH)
        .docs("6.2.0", "Resets the connection, except for what CLIENT SETINFO has set."),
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
    Argument::integer("maxage").token("MAXAGE").since("7.4.0"),
];

const CLIENT: &[CommandSpec] = &[
    session("client|id", 2, SessionCommand::ClientId)
        .flags(QUIET)
        .docs("5.0.0", "Returns the id of the connection."),
    session("client|getname", 2, SessionCommand::ClientGetName)
        .flags(QUIET)
        .docs("2.6.9", "Returns the name of the connection."),
    session("client|setname", 3, SessionCommand::ClientSetName)
        .flags(QUIET)
        .arguments(&[Argument::string("connection-name")])
        .docs("2.6.9", "Sets the name of the connection."),
    session("client|setinfo", 4, SessionCommand::ClientSetInfo)
        .flags(QUIET)
        .arguments(&[Argument::one_of(
            "attr",
            &[Argument::string("libname").token("LIB-NAME"), Argument::string("libver").token("LIB-VER")],
        )])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("7.2.0", "Sets the name or version of the connection's client library."),
    session("client|requestid", 3, SessionCommand::ClientRequestId)
        .flags(QUIET)
        .arguments(&[Argument::string("request-id")])
        .docs(
            super::SINCE_0_1,
            "Sets the idempotency key of the next write or transaction. If that changes keys, a repetition \
             with this key within ten minutes normally returns the first reply.",
        ),
    session("client|trace", 3, SessionCommand::ClientTrace)
        .flags(QUIET)
        .arguments(&[Argument::string("trace-id")])
        .docs(
            super::SINCE_0_2,
            "Sets the trace id that `/v1/slowlog` shows for the following commands. An empty id clears it. The commands of a transaction share one id.",
        ),
    session("client|info", 2, SessionCommand::ClientInfo)
        .flags(QUIET)
        .tips(&["nondeterministic_output"])
        .docs("6.2.0", "Returns information about the connection."),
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
        .docs("2.4.0", "Lists this node's Redis protocol connections and most running HTTP requests."),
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
        .differs("Does not wait for a command that the connection has already begun, which may still take effect afterwards.")
        .docs("2.4.0", "Closes connections."),
    session("client|pause", -3, SessionCommand::ClientPause)
        .flags(QUIET.with(Flags::ADMIN))
        .arguments(&[
            Argument::integer("timeout"),
            Argument::one_of("mode", &[Argument::word("write", "WRITE"), Argument::word("all", "ALL")])
                .since("6.2.0")
                .optional(),
        ])
        .differs(
            "Affects only this node's Redis protocol clients. Outside `MULTI`, `CLIENT PAUSE` and \
             `CLIENT UNPAUSE` are never suspended.",
        )
        .docs("3.0.0", "Suspends new commands of this node's Redis protocol clients. A pipeline that has begun may continue."),
    session("client|unpause", 2, SessionCommand::ClientUnpause)
        .flags(QUIET.with(Flags::ADMIN))
        .costs("O(N) where N is the number of paused clients.")
        .docs("6.2.0", "Resumes the clients that CLIENT PAUSE suspended."),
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
        .differs("Affects only this node's clients, and does not interrupt `WAIT` or `CHANGES`.")
        .docs("5.0.0", "Unblocks a client that is waiting for a list, sorted set or stream."),
    session("client|reply", 3, SessionCommand::ClientReply)
        .flags(QUIET)
        .arguments(&[Argument::one_of(
            "action",
            &[Argument::word("on", "ON"), Argument::word("off", "OFF"), Argument::word("skip", "SKIP")],
        )])
        .docs("3.2.0", "Turns replies on or off for the connection."),
    session("client|no-evict", 3, SessionCommand::ClientNoEvict)
        .flags(QUIET.with(Flags::ADMIN))
        .arguments(ON_OR_OFF)
        .docs(
            "7.0.0",
            "Protects the connection from being closed when all clients together exceed their memory limit.",
        ),
    session("client|no-touch", 3, SessionCommand::ClientNoTouch)
        .flags(QUIET)
        .arguments(ON_OR_OFF)
        .differs("Only sets the flag in `CLIENT LIST`, and does not keep the connection's commands from counting as uses for eviction.")
        .docs("7.2.0", "Sets or clears the connection's no-touch flag."),
    session("client|import-source", 3, SessionCommand::ClientImportSource)
        .flags(QUIET)
        .arguments(ON_OR_OFF)
        .docs(super::SINCE_0_6, "Lets the connection write to namespaces with the setting expiry import."),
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
        .differs("Not allowed inside `MULTI`.")
        .docs("6.0.0", "Turns invalidation messages for client-side caching on or off. BCAST does not cover available namespaces."),
    session("client|trackinginfo", 2, SessionCommand::ClientTrackingInfo)
        .flags(QUIET)
        .docs("6.2.0", "Returns the connection's settings for client-side caching."),
    session("client|caching", 3, SessionCommand::ClientCaching)
        .flags(QUIET)
        .arguments(&[Argument::one_of("mode", &[Argument::word("yes", "YES"), Argument::word("no", "NO")])])
        .docs("6.0.0", "Controls whether the keys that the next command or transaction reads are tracked. CLIENT commands do not count."),
    session("client|getredir", 2, SessionCommand::ClientGetRedir)
        .flags(QUIET)
        .docs("6.0.0", "Returns the id of the connection to which invalidations are redirected, 0 without redirection, or -1 if tracking is off."),
    answer("client|help", 2, client_help).flags(ANY_TIME).docs("5.0.0", "Lists the subcommands of CLIENT."),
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
