//! `HISTORY`, `ASOF` and `CHANGES`, which read the history of a namespace. The server executes them.

use super::SINCE_0_3;
use super::access::RO_ACCESS;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::{Flags, Group};
use crate::spec::{CommandSpec, Run, SessionCommand};

/// These commands wait for the disk and for other nodes, so neither scripts nor transactions may contain them.
const READS_HISTORY: Flags = Flags::READONLY.with(Flags::NOSCRIPT).with(Flags::NO_MULTI);

const COUNT: Argument = Argument::integer("count").token("COUNT").optional();
const WITH_VALUES: Argument = Argument::word("withvalues", "WITHVALUES").optional();
const WITH_ELEMENTS: Argument = Argument::word("withelements", "WITHELEMENTS").optional();
const WITH_CAUSE: Argument = Argument::word("withcause", "WITHCAUSE").optional();

const fn spec(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Session(run)).flags(READS_HISTORY)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("history", -2, SessionCommand::History)
        .key(RO_ACCESS)
        .arguments(&[KEY, COUNT, Argument::string("cursor").token("BEFORE").optional(), WITH_VALUES, WITH_ELEMENTS, WITH_CAUSE])
        .costs("O(N) where N is the number of changes returned.")
        .docs(SINCE_0_3, "Returns the last changes of a key in a namespace with a history, newest first."),
    spec("asof", -1, SessionCommand::AsOf)
        // A connection can always return to the present.
        .uses_namespace(|args| !args.at(1).eq_ignore_ascii_case(b"NOW"))
        .arguments(&[Argument::one_of(
            "moment",
            &[Argument::string("time"), Argument::string("cursor").token("CURSOR"), Argument::word("now", "NOW")],
        )
        .optional()])
        .docs(SINCE_0_3, "Makes the connection read a past state of its namespace, or returns the moment that it reads."),
    spec("changes", -2, SessionCommand::Changes)
        .uses_namespace(|_| true)
        .arguments(&[
            Argument::one_of(
                "start",
                &[
                    Argument::word("now", "$"),
                    Argument::word("oldest", "0"),
                    Argument::string("cursor"),
                    Argument::string("time").token("SINCE"),
                ],
            ),
            Argument::string("prefix").token("PREFIX").optional(),
            COUNT,
            Argument::integer("milliseconds").token("BLOCK").optional(),
            WITH_VALUES, WITH_ELEMENTS, WITH_CAUSE, Argument::word("transactions", "TRANSACTIONS").optional(),
        ])
        .costs("O(N) where N is the number of changes examined.")
        .docs(SINCE_0_3, "Returns the next committed changes of a namespace with a history, and a cursor to continue from."),
];
