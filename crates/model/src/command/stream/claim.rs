//! Streams: `XCLAIM` and `XAUTOCLAIM` give pending entries to another consumer.

use super::entries::Stream;
use super::group::{Group, Pending, READ_TOGETHER, no_group};
use super::id::StreamId;
use crate::args::Args;
use crate::context::Context;
use crate::element_value::ElementValue;
use crate::error::{ErrorReply, Stop};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::room::ReplyBudget;

/// How many entries `XAUTOCLAIM` claims unless `COUNT` says otherwise.
const COUNT: usize = 100;
/// `XAUTOCLAIM` examines at most this many pending entries per entry to claim.
const ATTEMPTS: usize = 10;

/// The state of a running `XCLAIM` or `XAUTOCLAIM`.
struct Claim<'r> {
    stream: Stream<'r>,
    group: Group,
    consumer: &'r [u8],
    /// The minimum idle time. Entries delivered more recently are not claimed.
    idle_ms_min: u64,
    delivered_at: u64,
    /// The delivery count to set (`RETRYCOUNT`) instead of incrementing it.
    deliveries: Option<u64>,
    /// Whether entries that are not pending are claimed as well (`FORCE`).
    is_forced: bool,
    only_ids: bool,
    room: ReplyBudget,
}

/// The result of claiming one entry.
enum Claimed {
    Yes(Reply),
    /// The entry has not been idle long enough, or is not pending.
    No,
    /// The entry has been deleted from the stream, and is now no longer pending.
    Deleted,
}

/// Parses an integer argument, with the command-specific error message.
fn number(word: &[u8], what: &str, command: &str) -> Result<i64, ErrorReply> {
    parse_i64(word).ok_or_else(|| ErrorReply::new(format!("ERR Invalid {what} argument for {command}")))
}

/// Parses the minimum idle time. Negative values count as 0.
fn idle_ms_min(args: Args<'_>, command: &str) -> Result<u64, ErrorReply> {
    Ok(u64::try_from(number(args.at(4), "min-idle-time", command)?).unwrap_or(0))
}

impl<'r> Claim<'r> {
    /// Opens the stream and the consumer group that an `XCLAIM` or `XAUTOCLAIM` names in `key group consumer
    /// …`.
    fn open(context: &Context<'_, 'r>, args: Args<'r>) -> Result<Claim<'r>, Stop> {
        let key = args.at(1);
        let name = args.at(2);
        let stream = Stream::open(context, key)?;
        let group = match &stream {
            Some(stream) => stream.group(context, name)?,
            None => None,
        };
        let (stream, group) = stream.zip(group).ok_or_else(|| no_group(key, name, ""))?;
        Ok(Claim {
            stream,
            group,
            consumer: args.at(3),
            idle_ms_min: 0,
            delivered_at: context.now_ms(),
            deliveries: None,
            is_forced: false,
            only_ids: false,
            room: context.room(),
        })
    }

    /// Gives the stream entry `id` to the claiming consumer if it has been pending and idle for long enough, or if it
    /// is not pending and `FORCE` was given. If the entry has been deleted from the stream, it stops being pending
    /// instead.
    fn claim_entry(&mut self, context: &mut Context<'_, 'r>, id: StreamId) -> Result<Claimed, Stop> {
        let former = self.stream.pending(context, &self.group, id)?;
        let Some(fields) = self.stream.entry(context, id)? else {
            let Some(former) = former else { return Ok(Claimed::No) };
            self.stream.remove_pending(context, &mut self.group, id, &former);
            return Ok(Claimed::Deleted);
        };

        let is_claimable = match &former {
            Some(former) => former.idle_ms(context.now_ms()) >= self.idle_ms_min,
            None => self.is_forced,
        };
        if !is_claimable {
            return Ok(Claimed::No);
        }

        // A forced entry starts with one delivery. `JUSTID` does not count as another.
        let former_deliveries = former.as_ref().map_or(1, |former| former.deliveries);
        let deliveries =
            self.deliveries.unwrap_or(former_deliveries.saturating_add(u64::from(!self.only_ids)));
        let updated =
            Pending { consumer: self.consumer.to_vec(), delivered_at: self.delivered_at, deliveries };
        self.stream.set_pending(context, &mut self.group, id, former.as_ref(), &updated);
        let became_pending = true;
        self.group.mark_served(self.consumer, became_pending);

        if self.only_ids {
            self.room.take_items(1)?;
            return Ok(Claimed::Yes(id.reply()));
        }
        Ok(Claimed::Yes(self.stream.reply(&mut self.room, id, &ElementValue::from(&fields))?))
    }

    /// Finishes a claim: saves the group and the stream, and creates the claiming consumer if it is new.
    fn finish(mut self, context: &mut Context<'_, 'r>) -> Result<(), Stop> {
        self.group.mark_seen(self.consumer);
        let new_consumers = self.stream.save_group(context, self.group)?;
        if new_consumers > 0 {
            context.record_event(self.stream.key, "xgroup-createconsumer");
        }
        self.stream.save(context);
        Ok(())
    }
}

/// Implements `XCLAIM key group consumer min-idle-time id … [option …]`: gives the listed pending entries that have
/// been idle for long enough to the consumer, and replies with them.
pub(super) fn xclaim<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let mut claim = Claim::open(context, args)?;
    claim.idle_ms_min = idle_ms_min(args, "XCLAIM")?;

    // The options begin with the first word that is not an id.
    let mut ids = Vec::new();
    let mut words = args.from(5);
    while let Some((word, rest)) = words.split_first() {
        let Ok(id) = StreamId::parse(word, 0) else { break };
        ids.push(id);
        words = rest;
    }

    claim.read_options(context.now_ms(), words)?;
    let mut replies = Vec::new();
    for id in ids {
        if let Claimed::Yes(reply) = claim.claim_entry(context, id)? {
            replies.push(reply);
        }
    }

    claim.finish(context)?;
    Ok(Reply::Array(replies))
}

impl Claim<'_> {
    /// Parses the options of `XCLAIM`, which follow the ids. `IDLE` and `TIME` set the delivery time of the claimed
    /// entries, and `RETRYCOUNT` their delivery count, unless it is negative. `LASTID` raises the group's last id.
    fn read_options(&mut self, now_ms: u64, mut words: &[&[u8]]) -> Result<(), ErrorReply> {
        // Replace an invalid or future time with the current one, because clients may compute it from their
        // own clocks.
        let past = |time: Option<i64>| {
            time.and_then(|time| u64::try_from(time).ok()).filter(|time| *time <= now_ms).unwrap_or(now_ms)
        };

        while let Some((option, rest)) = words.split_first() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            words = rest;
            if is(b"FORCE") {
                self.is_forced = true;
            } else if is(b"JUSTID") {
                self.only_ids = true;
            } else if let Some((value, rest)) = rest.split_first()
                && [&b"IDLE"[..], b"TIME", b"RETRYCOUNT", b"LASTID"].into_iter().any(is)
            {
                words = rest;
                if is(b"IDLE") {
                    let idle_ms = number(value, "IDLE option", "XCLAIM")?;
                    self.delivered_at = past(now_ms.cast_signed().checked_sub(idle_ms));
                } else if is(b"TIME") {
                    self.delivered_at = past(Some(number(value, "TIME option", "XCLAIM")?));
                } else if is(b"RETRYCOUNT") {
                    self.deliveries = u64::try_from(number(value, "RETRYCOUNT option", "XCLAIM")?).ok();
                } else {
                    self.group.last_id = self.group.last_id.max(StreamId::parse(value, 0)?);
                }
            } else {
                let option = String::from_utf8_lossy(option);
                return Err(ErrorReply::new(format!("ERR Unrecognized XCLAIM option '{option}'")));
            }
        }
        Ok(())
    }
}

/// Parses the options of `XAUTOCLAIM`, which follow the start id. Returns the number of entries to claim, and
/// whether only their ids are returned.
fn auto_options(mut words: &[&[u8]]) -> Result<(usize, bool), ErrorReply> {
    let mut count = COUNT;
    let mut only_ids = false;
    while let Some((option, rest)) = words.split_first() {
        words = rest;
        if option.eq_ignore_ascii_case(b"COUNT")
            && let Some((number, rest)) = rest.split_first()
        {
            let number = parse_i64(number).and_then(|number| usize::try_from(number).ok());
            // The upper limit keeps multiples of the count from overflowing.
            let number = number.filter(|number| (1..=usize::MAX / 32).contains(number));
            count = number.ok_or_else(|| ErrorReply::new("ERR COUNT must be > 0"))?;
            words = rest;
        } else if option.eq_ignore_ascii_case(b"JUSTID") {
            only_ids = true;
        } else {
            return Err(ErrorReply::syntax());
        }
    }
    Ok((count, only_ids))
}

/// Implements `XAUTOCLAIM key group consumer min-idle-time start …`: scans the group's pending entries from `start` on,
/// and gives those that have been idle for long enough to the consumer. Replies with a cursor, the claimed entries, and
/// the ids of those that have been deleted from the stream and thus stop being pending. Both kinds count towards
/// `COUNT`, and at most `ATTEMPTS` times as many entries are examined.
pub(super) fn xautoclaim<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let idle_ms_min = idle_ms_min(args, "XAUTOCLAIM")?;
    let mut next = Some(StreamId::parse_start(args.at(5))?);
    let (count, only_ids) = auto_options(args.from(6))?;

    let mut claim = Claim::open(context, args)?;
    claim.idle_ms_min = idle_ms_min;
    claim.only_ids = only_ids;

    let mut claimed = Vec::new();
    let mut deleted = Vec::new();
    let mut attempts = count.saturating_mul(ATTEMPTS);
    while attempts > 0
        && claimed.len() + deleted.len() < count
        && let Some(first) = next
    {
        let limit = attempts.min(READ_TOGETHER);
        let found = claim.stream.all_pending(context, &claim.group, None, first, StreamId::MAX, limit)?;
        // The scan ends unless this page has an entry to continue after.
        next = None;
        for (id, _) in found {
            attempts -= 1;
            match claim.claim_entry(context, id)? {
                Claimed::Yes(reply) => claimed.push(reply),
                Claimed::No => {}
                Claimed::Deleted => deleted.push(id.reply()),
            }
            next = id.next();
            if claimed.len() + deleted.len() == count {
                break;
            }
        }
    }

    // Find the cursor for the next call, which is 0-0 at the end.
    let rest = match next {
        Some(next) => claim.stream.all_pending(context, &claim.group, None, next, StreamId::MAX, 1)?,
        None => Vec::new(),
    };
    let cursor = rest.first().map_or(StreamId::ZERO, |(id, _)| *id);

    claim.finish(context)?;
    Ok(Reply::Array(vec![cursor.reply(), Reply::Array(claimed), Reply::Array(deleted)]))
}
