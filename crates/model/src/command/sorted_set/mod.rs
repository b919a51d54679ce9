//! Sorted set commands.
//!
//! - Shared code: [`entry`] reads members and scores in place, [`named`] looks up the scores of named
//!   members, [`change`] rewrites a set, and [`bounds`] resolves ranges.
//! - The commands: [`add`], [`members`], [`range`], [`part`] (counting and removing ranges), [`pop`],
//!   [`sample`], [`combine`].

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

// The time complexities below apply to expanded sets, which have separate entries for each member, and count
// a lookup in the LSM tree as O(1). A packed set is a single value of bounded size.
const PER_MEMBER: &str = "O(N) where N is the number of members given.";
const PER_RETURNED: &str = "O(N) where N is the number of members returned.";
const BY_RANK: &str =
    "O(log(N)) where N is the number of members, once the set's rank index is cached; O(N) otherwise.";
const PER_RANGE: &str = "O(M) where M is the number of members selected, plus the cost of ZRANK to reach an \
     offset far from both ends.";

const READ: Flags = Flags::READONLY;
const READ_FAST: Flags = Flags::READONLY.with(Flags::FAST);
const STORE: Flags = Flags::WRITE.with(Flags::DENYOOM);

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::SortedSet, Run::Data(run))
        .category(Categories::SORTED_SET)
        .available(Available::No)
}
