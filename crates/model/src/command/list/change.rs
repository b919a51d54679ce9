//! Lists: changes at arbitrary indexes. When a list that is stored as a single value is rewritten,
//! consecutive unchanged elements are copied together.

use super::position::{elements_from, resolve_index};
use crate::args::Args;
use crate::context::Context;
use crate::effects::Value;
use crate::element::List;
use crate::error::{ErrorReply, Stop};
use crate::number;
use crate::packed::Packer;
use crate::reply::Reply;
use crate::value_type::ValueType;

/// Implements `LSET`. Nothing is written if the element already has the given value. A packed list is a single value
/// and is rewritten, whereas a long one has an entry for each element.
pub(super) fn lset<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let element = args.at(3);
    let list = context.list(key)?;
    if list.is_empty() {
        return Err(ErrorReply::new("ERR no such key").into());
    }

    let place = resolve_index(number::integer(args.at(2))?, list.len())
        .ok_or_else(|| ErrorReply::new("ERR index out of range"))?;

    let list = match list {
        List::Packed(list) => list,
        List::Long(list) => {
            if list.get(context, place)? != element {
                list.set(context, place, Value::Borrowed(element))?;
            }
            return Ok(Reply::Ok);
        }
    };

    let at_old = elements_from(&list, place);
    let mut after_old = at_old.clone();
    if after_old.next() == Some(element) {
        return Ok(Reply::Ok);
    }

    let mut changed = Packer::new(list.bytes().saturating_add(element.len()));
    changed.run(list.iter().until(&at_old));
    changed.push(element);
    changed.run(after_old.rest());
    context.put_collection(key, ValueType::List, changed, list.expires_at())?;
    Ok(Reply::Ok)
}

/// Implements `LINSERT`: inserts an element before or after the first one that equals the pivot. Replies with the new
/// length, with -1 if there is no such element, or with 0 if the key is absent.
pub(super) fn linsert<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let side = args.at(2);
    let pivot = args.at(3);
    let element = args.at(4);
    let is_after = side.eq_ignore_ascii_case(b"AFTER");
    if !is_after && !side.eq_ignore_ascii_case(b"BEFORE") {
        return Err(ErrorReply::syntax().into());
    }

    let list = match context.list(key)? {
        List::Packed(list) => list,
        List::Long(list) => {
            let is_backward = false;
            let matches_max = 1;
            let found = list.search(context, pivot, is_backward, usize::MAX, matches_max)?;
            let Some(found) = found.first() else { return Ok(Reply::Integer(-1)) };
            let rank = found + usize::from(is_after);
            return Ok(Reply::count(list.insert(context, rank, Value::Borrowed(element))?));
        }
    };

    if list.is_empty() {
        return Ok(Reply::Integer(0));
    }
    let Some(found) = list.iter().position(|candidate| candidate == pivot) else {
        return Ok(Reply::Integer(-1));
    };
    let gap = elements_from(&list, found + usize::from(is_after));

    let mut longer = Packer::new(list.bytes().saturating_add(element.len() + 1));
    longer.run(list.iter().until(&gap));
    longer.push(element);
    longer.run(gap.rest());

    let length = longer.len();
    context.put_collection(key, ValueType::List, longer, list.expires_at())?;
    Ok(Reply::count(length))
}

/// Implements `LREM key count element`: removes the first `count` matching elements, the last ones if `count` is
/// negative, or all if it is 0. Replies with their number.
pub(super) fn lrem<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let wanted = args.at(3);
    let count = number::integer(args.at(2))?;

    let list = match context.list(key)? {
        List::Packed(list) => list,
        List::Long(list) => {
            let matches_max = usize::try_from(count.unsigned_abs()).ok().filter(|most| *most > 0);
            let matches_max = matches_max.unwrap_or(usize::MAX);
            let is_backward = count < 0;
            let mut found = list.search(context, wanted, is_backward, usize::MAX, matches_max)?;
            // `remove` needs the indexes in ascending order.
            found.sort_unstable();
            list.remove(context, &found)?;
            return Ok(Reply::count(found.len()));
        }
    };

    let match_count = list.iter().filter(|element| *element == wanted).count();
    let removed = match usize::try_from(count.unsigned_abs()) {
        Ok(most) if most > 0 => match_count.min(most),
        _ => match_count,
    };
    if removed == 0 {
        return Ok(Reply::Integer(0));
    }

    // With a negative count, `LREM` removes the last matches, so skip this many matches first.
    let first = if count < 0 { match_count - removed } else { 0 };
    // Copy the elements between the removed ones in whole stretches. `uncopied` is the start of the next one.
    let mut remaining = Packer::new(list.bytes());
    let mut uncopied = list.iter();
    let mut cursor = list.iter();
    let mut match_index = 0;
    loop {
        let before = cursor.clone();
        let Some(element) = cursor.next() else { break };
        if element != wanted {
            continue;
        }
        if (first..first + removed).contains(&match_index) {
            remaining.run(uncopied.until(&before));
            uncopied = cursor.clone();
        }
        match_index += 1;
    }

    remaining.run(uncopied.rest());
    context.put_collection(key, ValueType::List, remaining, list.expires_at())?;
    Ok(Reply::count(removed))
}

/// Implements `LTRIM`: keeps only the elements from `start` to `stop`, inclusive. Nothing is written if that is the
/// whole list, and the key is deleted if no element remains.
pub(super) fn ltrim<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let start = number::integer(args.at(2))?;
    let stop = number::integer(args.at(3))?;

    let list = context.list(key)?;
    let retained = number::places(start, stop, list.len());
    if retained.len() >= list.len() {
        return Ok(Reply::Ok);
    }

    match list {
        List::Packed(list) => {
            let mut remaining = Packer::new(list.bytes());
            remaining.run(elements_from(&list, retained.start).until(&elements_from(&list, retained.end)));
            context.put_collection(key, ValueType::List, remaining, list.expires_at())?;
        }
        List::Long(list) => {
            list.trim(context, &retained)?;
        }
    }
    Ok(Reply::Ok)
}
