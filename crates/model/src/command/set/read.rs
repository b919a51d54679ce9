//! Sets: reading.

use super::super::distinct::Distinct;
use super::super::scan;
use crate::args::Args;
use crate::context::Context;
use crate::element::{ByName, LongReply, PageItems, Part, in_reply_order, sort_if_intset};
use crate::error::Stop;
use crate::packed::is_same;
use crate::reply::{Container, Reply};
use crate::value_type::ValueType;

pub(super) fn scard<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    Ok(Reply::count(context.size(args.at(1), ValueType::Set)?.0))
}

pub(super) fn sismember<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let wanted = args.at(2);
    let is_member = match context.by_name(args.at(1), ValueType::Set, [wanted])? {
        ByName::Packed(set) => set.iter().any(|member| is_same(member, wanted)),
        ByName::Expanded(set) => set.value(context, wanted)?.is_some(),
    };
    Ok(Reply::Integer(i64::from(is_member)))
}

/// Implements `SMISMEMBER`: replies with 1 or 0 for each given member, after a single pass over the set. Of a large
/// set, only the given members are read.
pub(super) fn smismember<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let set = context.part(args.at(1), ValueType::Set, &Part::Named(args.from(2)))?;

    // `places` maps each argument to its slot in `is_member`, which repeated members share.
    let mut named = Distinct::default();
    let places: Vec<usize> = args.from(2).iter().map(|member| named.insert(member)).collect();

    let mut is_member = vec![0; named.len()];
    for member in set.iter() {
        if let Some(slot) = named.mark_found(member).and_then(|place| is_member.get_mut(place)) {
            *slot = 1;
        }
    }

    let reply = |place: usize| Reply::Integer(is_member.get(place).copied().unwrap_or(0));
    Ok(Reply::Array(places.into_iter().map(reply).collect()))
}

pub(super) fn smembers<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let set = in_reply_order(context.collection(args.at(1), ValueType::Set)?)?;
    Ok(Reply::strings(Container::Set, &set, set.iter().rest()))
}

pub(super) fn paged_members<'r>(
    context: &Context<'_, 'r>,
    args: Args<'r>,
) -> Result<Option<LongReply>, Stop> {
    context.paged_all(args.at(1), ValueType::Set, PageItems::Members)
}

pub(super) fn sscan<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    scan::scan(context, args, ValueType::Set, |set, options| {
        let mut wanted: Vec<_> = set.iter().filter(|member| options.wants(member, ValueType::Set)).collect();
        sort_if_intset(&mut wanted, |member| member);
        wanted.into_iter().map(|member| Reply::Bulk(set.share(member))).collect()
    })
}
