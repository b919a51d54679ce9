//! Hashes: random fields.

use super::super::pick::{chosen, count_of_pairs};
use crate::args::Args;
use crate::context::Context;
use crate::element::Sample;
use crate::error::Stop;
use crate::reply::Reply;
use crate::value_type::ValueType;

/// Implements `HRANDFIELD`. Without a count, it replies with one field or nil. A positive count selects distinct
/// fields, and a negative one allows repetitions. Of a large hash, only a random sample is read, and the choice is made
/// from that.
pub(super) fn hrandfield<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    if args.len() == 2 {
        let hash = context.sample(args.at(1), ValueType::Hash, 1)?.elements;
        let fields = hash.len() / 2;
        let place = if fields == 0 { 0 } else { context.random().usize(..fields) };
        let field = hash.pairs().nth(place);
        return Ok(field.map_or(Reply::Nil, |(field, _)| Reply::Bulk(hash.share(field))));
    }

    let (wanted, with_values) = count_of_pairs(args.from(2), b"WITHVALUES")?;
    let Sample { elements: hash, population } = context.sample(args.at(1), ValueType::Hash, wanted.size())?;

    let mut room = context.room();
    let chosen = chosen(hash.pairs().collect(), population, wanted, context.random(), &mut room)?;
    for (field, value) in &chosen {
        room.take(field.len() + if with_values { value.len() } else { 0 })?;
    }

    let share = |word| Reply::Bulk(hash.share(word));
    Ok(if with_values {
        Reply::Pairs(chosen.into_iter().map(|(field, value)| (share(field), share(value))).collect())
    } else {
        Reply::Array(chosen.into_iter().map(|(field, _)| share(field)).collect())
    })
}
