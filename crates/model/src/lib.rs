//! Kvorum's data types and commands as pure functions: *(command, view of keys) → (reply,
//! effects)*.
//!
//! The command table ([`table`], [`lookup`], [`resolve`]) determines dispatch, routing (key
//! positions), permissions (flags and categories), the replies of `COMMAND`, and the documentation
//! for users of Redis.
//!
//! A data command reads through a [`View`], is evaluated once by [`evaluate`], and returns a
//! [`Reply`] and [`Effects`]: exact puts and deletes with absolute expiry times. Nothing here
//! depends on a clock, a socket or a file.
#![forbid(unsafe_code)]

mod args;
mod bloom;
mod catalogue;
mod command;
pub mod containment;
mod content;
mod context;
mod duration;
mod effects;
mod element;
mod element_value;
mod error;
mod error_code;
mod event;
mod float;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod glob;
mod hints;
mod hyperloglog;
mod internal_key;
mod invariant;
mod json;
mod long_double;
mod murmur;
mod notice;
mod number;
mod pace;
mod packed;
mod page;
mod publication;
pub mod rdb;
mod reply;
mod room;
mod slot;
mod spec;
mod staged_view;
mod string_view;
mod table;
mod value_type;
mod view;
mod write_limits;

pub use args::Args;
pub use bloom::BloomFilter;
pub use command::admin::{MODULE_VERSION, MODULES, module_list};
pub use command::block::{as_block, as_block_of_pops, can_be_block, ends_block};
pub use command::block_parser::commands_of_block;
pub use command::evict::{EVICT, EVICT_VOLATILE};
pub use command::keyspace::{SCAN_COUNT_DEFAULT, ScanOptions, check_flush, pattern_matches};
pub use command::part::STRING_BYTES_MAX;
pub use command::rename::{cross_database_spec, restage};
pub use command::replicate::{CHECK_POSITION, FLUSH, PATCH, PUBLISH_STAGED, READ_POSITION};
pub use command::script::{
    script_command_by_digest, script_command_by_text, script_name, script_words, with_caller_rules,
};
pub use content::Content;
pub use context::{Context, evaluate, evaluate_at};
pub use duration::duration_ms;
pub use effects::{Effect, Effects, SpaceUse, Value};
pub use element::difference::{Difference, EntryChange, field_time_key};
pub use element::edits::Edit;
pub use element::patch::{Patch, PatchBuilder, PatchKind, entry_name, incarnation_of_value};
pub use element::{
    ELEMENT_KIND, ElementChange, ElementChanges, ElementKey, ElementRange, Incarnation, LongReply,
    LongReplyFn, OWNER_KIND, PURGE_KIND, TreeKey, Visit, compact_element_bytes, compact_value_bytes,
    count_in, covered, earliest_field_expiry, incarnation_in, incarnation_of, is_by_score, is_named_by_key,
    key_expiry, merge_changes, rest_of, string_bytes,
};
pub use element_value::ElementValue;
pub use error::{Cause, ErrorReply, Origin, Outcome, Stop};
pub use error_code::Code;
pub use event::EventClasses;
pub use float::{decimal_text, double_text};
pub use glob::{Case, glob_match, glob_match_characters, literal_prefix};
pub use hints::{Anchor, Hints, WholeRead, Window};
pub use internal_key::{CLAIM_PREFIX, INTERNAL_PREFIX, is_internal_key};
pub use invariant::Invariant;
pub use json::{JsonDocument, JsonKind, JsonValue, sorted_json, stored_json};
pub use notice::{Listeners, NotificationSettings};
pub use number::{parse_i64, parse_u64};
pub use pace::{Pace, Staging};
pub use packed::{PACKED_BYTES_MAX, PackedLimits};
pub use page::{coming_from_redis, command_reference};
pub use publication::{Audience, CHANNEL_BYTES_MAX, Publication, Publishing, check_channel};
pub use rdb::{dumped_libraries, restored_libraries};
pub use reply::{Container, Reply, Strings};
pub use slot::{SLOTS, hashed_part, slot};
pub use spec::argument::{Argument, ArgumentKind};
pub use spec::blocking::BlockingCall;
pub use spec::flags::{Categories, Flags, Group};
pub use spec::keys::{KeyPlace, KeySpec};
pub use spec::{
    AnswerFn, Available, CommandSpec, DataFn, Dependence, KeyAccessFn, Keyspace, Run, SessionCommand,
    StringWrite, StringWriteFn,
};
pub use staged_view::StagedView;
pub use string_view::StringView;
pub use table::{find, lookup, place, resolve, resolve_forwarded, table};
pub use value_type::ValueType;
pub use view::{Label, Meta, Record, ScriptCall, ScriptName, View, ViewSettings, expired_since, no_scripts};
pub use write_limits::{WRITE_OVERHEAD_BYTES, WriteLimits};
