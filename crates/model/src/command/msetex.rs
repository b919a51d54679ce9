//! `MSETEX`: several strings with a common condition and time to live.

use super::access::OW_UPDATE;
use super::expiry::Expiration;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::event::{EXPIRED, EXPIRY_SET, Event, EventClasses, KeyChange};
use crate::number::parse_u64;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, VALUE};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::{KeyPlace, KeySpec};
use crate::spec::{Available, CommandSpec, Run};

const EXPIRATIONS: &[Argument] = &[
    Argument::integer("seconds").token("EX"),
    Argument::integer("milliseconds").token("PX"),
    Argument::unix_time("unix-time-seconds").token("EXAT"),
    Argument::unix_time("unix-time-milliseconds").token("PXAT"),
    Argument::word("keepttl", "KEEPTTL"),
];

pub(crate) const SPECS: &[CommandSpec] = &[CommandSpec::new("msetex", -4, Group::String, Run::Data(msetex))
    .key_specs(&[KeySpec { access: OW_UPDATE, place: KeyPlace::Counted { count: 1, step: 2 } }])
    .flags(Flags::WRITE.with(Flags::DENYOOM))
    .category(Categories::STRING)
    .arguments(&[
        Argument::integer("numkeys"),
        Argument::block("data", &[KEY, VALUE]).multiple(),
        Argument::one_of("condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")]).optional(),
        Argument::one_of("expiration", EXPIRATIONS).optional(),
    ])
    .available(Available::No)
    .costs("O(N) where N is the number of keys.")
    .events(events)
    .docs("8.4.0", "Sets the values of several keys atomically, optionally with a common time to live.")];

/// A parsed `MSETEX`.
struct Request<'r> {
    pairs: &'r [[&'r [u8]; 2]],
    /// Whether all keys must exist (`XX`) or none may (`NX`). `None` if there is no condition.
    must_exist: Option<bool>,
    expiration: Expiration<'r>,
}

impl<'r> Request<'r> {
    /// Parses `MSETEX numkeys key value … [NX | XX] [EX | PX | EXAT | PXAT time | KEEPTTL]`. Options may be repeated,
    /// but not contradict each other.
    fn parse(args: Args<'r>) -> Result<Request<'r>, ErrorReply> {
        let count = parse_u64(args.at(1)).filter(|count| (1..=i32::MAX as u64).contains(count));
        let count = count.ok_or_else(|| ErrorReply::new("ERR invalid numkeys value"))?;
        let Some((pairs, options)) = args.from(2).split_at_checked(2 * count as usize) else {
            return Err(ErrorReply::new("ERR wrong number of key-value pairs"));
        };

        let mut must_exist = None;
        let mut expiration = Expiration::Unchanged;
        let mut words = options.iter().copied();
        while let Some(word) = words.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if is(b"NX") && must_exist != Some(true) {
                must_exist = Some(false);
            } else if is(b"XX") && must_exist != Some(false) {
                must_exist = Some(true);
            } else if is(b"KEEPTTL") {
                expiration = expiration.then(Expiration::Keep)?;
            } else {
                expiration = expiration.then(Expiration::from_words(word, &mut words)?)?;
            }
        }

        Ok(Request { pairs: pairs.as_chunks().0, must_exist, expiration })
    }

    fn sets_expiry(&self) -> bool {
        matches!(self.expiration, Expiration::In(..) | Expiration::At(..))
    }
}

/// Implements `MSETEX`: sets several strings with a common expiry, and replies with 1. Sets none and replies with 0 if
/// any key exists despite `NX`, or is absent despite `XX`. With `KEEPTTL`, each key keeps its own expiry.
fn msetex<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let request = Request::parse(args)?;
    let expires_at = if request.sets_expiry() {
        Some(request.expiration.resolve(context.now_ms(), "msetex")?)
    } else {
        None
    };

    if let Some(must_exist) = request.must_exist {
        for [key, _] in request.pairs {
            if context.meta(key)?.is_some() != must_exist {
                return Ok(Reply::Integer(0));
            }
        }
    }

    for [key, value] in request.pairs {
        let expires_at = match request.expiration {
            Expiration::Keep => context.expiry(key)?.flatten(),
            _ => expires_at,
        };
        context.put(key, value, expires_at);
    }
    Ok(Reply::Integer(1))
}

/// Returns the keyspace events of `MSETEX` for one key.
fn events(change: &KeyChange<'_>) -> Vec<Event> {
    let sets_expiry = Request::parse(change.args).is_ok_and(|request| request.sets_expiry());
    // A key is deleted only if the given expiry time has already passed.
    let events = [
        sets_expiry.then_some(EXPIRY_SET),
        Some((EventClasses::STRING, "set")),
        change.is_deleted.then_some(EXPIRED),
    ];
    events.into_iter().flatten().collect()
}
