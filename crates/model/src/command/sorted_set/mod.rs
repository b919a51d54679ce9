//! Sorted set commands.
//!
//! - Shared code: [`entry`] reads members and scores in place, [`named`] looks up the scores of named
//!   members, [`change`] rewrites a set, and [`bounds`] resolves ranges.
//! - The commands: [`add`], [`members`], [`range`], [`part`] (counting and removing ranges), [`pop`],
//!   [`sample`], [`combine`].

pub(crate) use pop::several;

use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};

pub(crate) mod add;
mod bounds;
pub(crate) mod change;
pub(crate) mod combine;
pub(crate) mod entry;
pub(crate) mod members;
pub(crate) mod named;
pub(crate) mod part;
pub(crate) mod pop;
pub(crate) mod range;
pub(crate) mod sample;

/// The documented complexity of commands whose cost is determined by the encoding.
const ONE_PASS: &str = "O(N) where N is the number of members.";

const READ: Flags = Flags::READONLY;
const READ_FAST: Flags = Flags::READONLY.with(Flags::FAST);
const STORE: Flags = Flags::WRITE.with(Flags::DENYOOM);

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::SortedSet, Run::Data(run))
        .category(Categories::SORTED_SET)
        .available(Available::No)
        .costs(ONE_PASS)
}
