//! Hashes: deleting fields.

use super::super::distinct::{Distinct, without};
use super::fields::only_fields;
use super::read::values;
use crate::args::Args;
use crate::context::Context;
use crate::element::{Due, Part};
use crate::error::{ErrorReply, Stop};
use crate::packed::Packed;
use crate::reply::Reply;
use crate::value_type::ValueType;

/// Deletes fields and returns how many of them existed.
pub(super) fn delete<'r>(
    context: &mut Context<'_, 'r>,
    key: &'r [u8],
    hash: &Packed,
    fields: &[&[u8]],
) -> Result<usize, Stop> {
    let mut fields = Distinct::of(fields.iter().copied());
    if let Some(rest) = without(hash, 2, |field| fields.mark_found(field).is_some()) {
        context.put_hash(key, rest, hash.expires_at(), &Due::Kept)?;
    }
    Ok(fields.len() - fields.left())
}

pub(super) fn hdel<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let hash = context.part(args.at(1), ValueType::Hash, &Part::Named(args.from(2)))?;
    delete(context, args.at(1), &hash, args.from(2)).map(Reply::count)
}

/// Returns the values of fields that the command also deletes. A repeated field yields nil, because it has
/// been deleted by then.
pub(super) fn last_values(
    context: &Context<'_, '_>,
    hash: &Packed,
    fields: &[&[u8]],
) -> Result<Vec<Reply>, ErrorReply> {
    let mut values = values(context, hash, fields)?;
    let mut named = Distinct::default();

    for (field, value) in fields.iter().zip(&mut values) {
        let known_before = named.len();
        named.insert(field);
        let is_repeated = named.len() == known_before;
        if is_repeated {
            *value = Reply::Nil;
        }
    }
    Ok(values)
}

pub(super) fn hgetdel<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let fields = only_fields(args.from(2))?;
    let hash = context.part(args.at(1), ValueType::Hash, &Part::Named(fields))?;
    let values = last_values(context, &hash, fields)?;
    delete(context, args.at(1), &hash, fields)?;
    Ok(Reply::Array(values))
}
