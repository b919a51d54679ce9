//! The commands that add, replace or remove values of any type.

use super::document::{no_key, optional_path, parsed};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::json::{Budget, FloatFormat, Json, Last, Number, Path, Place, parse};
use crate::reply::Reply;
use crate::value_type::ValueType;
use foldhash::HashMap;
use std::borrow::Cow;
use std::cmp::Reverse;

/// Whether `JSON.SET` needs the value to exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    None,
    Absent,
    Present,
}

fn not_at_root() -> Stop {
    ErrorReply::new("ERR new objects must be created at the root").into()
}

/// Checks the argument of `FORMAT`, which names the format of the value.
fn check_format(name: &[u8]) -> Result<(), ErrorReply> {
    match &name.to_ascii_uppercase()[..] {
        b"JSON" | b"STRING" => Ok(()),
        b"BSON" => Err(ErrorReply::unsupported("ERR FORMAT BSON is not supported")),
        _ => Err(ErrorReply::new("ERR wrong format")),
    }
}

/// Parses the options of `JSON.SET`. Returns its condition (`NX` or `XX`), and the format to which `FPHA` rounds arrays
/// of numbers.
fn set_options(args: Args<'_>) -> Result<(Condition, Option<FloatFormat>), ErrorReply> {
    let mut condition = Condition::None;
    let mut floats = None;

    let mut words = args.from(4).iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| ErrorReply::wrong_arity("json.set"));
        match &word.to_ascii_uppercase()[..] {
            b"NX" if condition == Condition::None => condition = Condition::Absent,
            b"XX" if condition == Condition::None => condition = Condition::Present,
            b"FORMAT" => check_format(value()?)?,
            b"FPHA" => {
                let format = FloatFormat::from_name(value()?);
                floats = Some(format.ok_or_else(|| ErrorReply::new("ERR invalid FPHA type"))?);
            }
            _ => return Err(ErrorReply::syntax()),
        }
    }
    Ok((condition, floats))
}

/// Implements `JSON.SET key path json [option …]`: replaces the values that the path selects, or adds a member or a
/// whole document. Replies with nil if nothing was set, for example because of `NX` (`Absent`) or `XX` (`Present`). An
/// existing key keeps its time to live.
pub(super) fn set<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let budget = &context.json_budget();
    let (condition, floats) = set_options(args)?;

    // The old document is not read if the new one replaces all of it.
    let meta = context.meta(key)?;
    if meta.is_some_and(|meta| meta.value_type != ValueType::Json) {
        return Err(ErrorReply::wrong_type().into());
    }
    let mut value = parse(args.at(3), budget)?;
    if let Some(format) = floats {
        value.round_arrays(format)?;
    }

    let path = Path::parse(args.at(2), budget)?;
    // These are the cases that the existence of the key decides. For a path into the document, `assign` checks the
    // condition.
    let is_skipped = match condition {
        Condition::None => false,
        Condition::Absent => meta.is_some() && path.is_root(),
        Condition::Present => meta.is_none(),
    };
    if is_skipped {
        return Ok(Reply::Nil);
    }
    if path.is_root() {
        context.put_document(key, &value, args.at(3).len(), meta.and_then(|meta| meta.expires_at), budget)?;
        return Ok(Reply::Ok);
    }

    let record = context.document(key)?.ok_or_else(not_at_root)?;
    let mut root = parsed(key, &record, budget)?;
    if !assign(&mut root, &path, value, condition, budget)? {
        return Ok(Reply::Nil);
    }
    context.replace_document(key, &record, &root, budget)?;
    Ok(Reply::Ok)
}

/// Replaces the values that a path selects, or adds the member that it names. Returns whether anything was set.
/// `condition` is `NX` (`Absent`), which only adds, or `XX` (`Present`), which only replaces. A selected value within
/// another selected one is skipped.
fn assign<'t>(
    root: &mut Json<'t>,
    path: &Path<'t>,
    value: Json<'t>,
    condition: Condition,
    budget: &Budget,
) -> Result<bool, Stop> {
    let places = outermost(path.places(root, budget)?);
    let exists = !places.is_empty();
    // With `NX`, `add_member` is called even for an existing value, so that it rejects a path that cannot add one.
    if condition == Condition::Absent || !exists && condition == Condition::None {
        return add_member(root, path, value, exists, budget);
    }

    // The last place takes the value itself, which saves one copy.
    let Some((last, others)) = places.split_last() else { return Ok(false) };
    budget.copy(value.memory_bytes(), others.len())?;
    for place in others {
        if let Some(old) = root.at_mut(place) {
            old.clone_from(&value);
        }
    }
    let Some(old) = root.at_mut(last) else { return Ok(false) };
    *old = value;
    Ok(true)
}

/// Adds the member that a path names to its object, and returns whether it did. It does not if the member `exists`, or
/// if its parent is missing or not an object. Fails if the path could select several values, or names a missing element
/// of an array.
fn add_member<'t>(
    root: &mut Json<'t>,
    path: &Path<'t>,
    value: Json<'t>,
    exists: bool,
    budget: &Budget,
) -> Result<bool, Stop> {
    let name = match path.last_of_single() {
        None => {
            return Err(
                ErrorReply::new("ERR wrong static path: only a path to a single value can add one").into()
            );
        }
        Some(_) if exists => return Ok(false),
        Some(Last::Index) => return Err(ErrorReply::new("ERR array index out of range").into()),
        Some(Last::Name(name)) => name.clone(),
    };

    let parents = path.parent_places(root, budget)?;
    let Some(Json::Object(members)) = parents.first().and_then(|place| root.at_mut(place)) else {
        return Ok(false);
    };
    members.push((name, value));
    Ok(true)
}

/// Returns the distinct places that are not within another one.
fn outermost(mut places: Vec<Place>) -> Vec<Place> {
    places.sort_unstable();
    places.dedup_by(|inner, outer| inner.starts_with(outer));
    places
}

/// Implements `JSON.MSET key path json …`, which applies each triple like a `JSON.SET` without options.
pub(super) fn mset<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let (triples, []) = args.from(1).as_chunks::<3>() else {
        return Err(ErrorReply::wrong_arity("json.mset").into());
    };
    let budget = &context.json_budget();

    // A command does not see its own writes, so all changes of a key are made together.
    let mut indexes = HashMap::default();
    let mut changes_by_key: Vec<Vec<&[&[u8]; 3]>> = Vec::new();
    for triple @ [key, _, _] in triples {
        let index = *indexes.entry(*key).or_insert(changes_by_key.len());
        match changes_by_key.get_mut(index) {
            Some(changes) => changes.push(triple),
            None => changes_by_key.push(vec![triple]),
        }
    }

    for changes in changes_by_key {
        // The memory of each parsed document counts only while it is in use, whereas the written texts add up.
        let written_bytes = budget.scoped(|| set_all(context, &changes, budget))?;
        budget.allocate(written_bytes)?;
    }
    Ok(Reply::Ok)
}

/// Applies triples of key, path and value that all have the same key. Returns the size of the document that was
/// written. That is 0 if nothing has changed.
fn set_all<'r>(
    context: &mut Context<'_, 'r>,
    changes: &[&[&'r [u8]; 3]],
    budget: &Budget,
) -> Result<usize, Stop> {
    let [key, _, first_text] = *changes[0];
    let record = context.document(key)?;

    // The stored document is parsed only if a change needs it before another has replaced the root.
    let mut document = None;
    let mut is_changed = false;
    for [_, path, text] in changes {
        let path = Path::parse(path, budget)?;
        let value = parse(text, budget)?;
        if path.is_root() {
            document = Some(value);
            is_changed = true;
            continue;
        }

        let root = match &mut document {
            Some(root) => root,
            None => document.insert(parsed(key, record.as_ref().ok_or_else(not_at_root)?, budget)?),
        };
        is_changed |= assign(root, &path, value, Condition::None, budget)?;
    }

    let root = match document {
        Some(root) if is_changed => root,
        _ => return Ok(0),
    };
    let expires_at = record.as_ref().and_then(|record| record.expires_at);
    let estimated_bytes = first_text.len();
    context.put_document(key, &root, estimated_bytes, expires_at, budget)
}

/// Implements `JSON.MERGE key path json`: applies a merge patch (RFC 7396) to each value that the path selects. If it
/// selects none, the patch itself is added as a new member or a new document. Replies with nil if it cannot be added
/// because there is no object to hold it.
pub(super) fn merge<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    match args.from(4) {
        [] => {}
        [option, name] if option.eq_ignore_ascii_case(b"FORMAT") => check_format(name)?,
        _ => return Err(ErrorReply::syntax().into()),
    }

    let key = args.at(1);
    let budget = &context.json_budget();
    let record = context.document(key)?;
    let patch = parse(args.at(3), budget)?;
    let path = Path::parse(args.at(2), budget)?;
    let Some(record) = record else {
        if !path.is_root() {
            return Err(not_at_root());
        }
        context.put_document(key, &patch, args.at(3).len(), None, budget)?;
        return Ok(Reply::Ok);
    };

    let mut root = parsed(key, &record, budget)?;
    let places = path.places(&root, budget)?;
    let exists = !places.is_empty();
    if exists {
        merge_at(&mut root, &places, &patch, budget)?;
    } else if !add_member(&mut root, &path, patch, exists, budget)? {
        return Ok(Reply::Nil);
    }
    context.replace_document(key, &record, &root, budget)?;
    Ok(Reply::Ok)
}

/// One step of a place, with the name of the member if it has one.
type NamedStep<'t> = (usize, Option<Cow<'t, str>>);

/// Merges a patch into each place in turn. A merge can remove members, so later places are found again by their names.
/// A place is the list of child indexes that lead from the root to a value.
fn merge_at<'t>(
    root: &mut Json<'t>,
    places: &[Place],
    patch: &Json<'t>,
    budget: &Budget,
) -> Result<(), Stop> {
    budget.copy(patch.memory_bytes(), places.len())?;

    // The names along each place are recorded before the first merge changes any indexes.
    let mut routes = Vec::with_capacity(places.len());
    for place in places {
        let mut route: Vec<NamedStep<'t>> = Vec::with_capacity(place.len());
        let mut parent = &*root;
        for index in place {
            let name = parent.name_at(*index);
            budget.copy(size_of::<NamedStep<'_>>() + name.map_or(0, |name| name.len()), 1)?;
            route.push((*index, name.cloned()));
            parent = parent.child(*index).expect("a path has selected the place in this document");
        }
        routes.push(route);
    }

    for route in routes {
        if let Some(value) = follow(root, &route, budget)? {
            value.merge(patch, budget)?;
        }
    }
    Ok(())
}

/// Returns the value that `route` leads to in a document that has changed since the route was recorded, or `None` if it
/// is gone. A member that is no longer at its old index is found by its name.
fn follow<'d, 't>(
    root: &'d mut Json<'t>,
    route: &[NamedStep<'t>],
    budget: &Budget,
) -> Result<Option<&'d mut Json<'t>>, Stop> {
    let mut value = root;
    for (old_index, name) in route {
        let index = match name {
            // This also covers an element of an array, for which both names are `None`.
            name if value.name_at(*old_index) == name.as_ref() => Some(*old_index),
            Some(name) => {
                budget.step(value.child_count().unwrap_or(0))?;
                value.index_of(name)
            }
            None => None,
        };
        let Some(child) = index.and_then(|index| value.child_mut(index)) else { return Ok(None) };
        value = child;
    }
    Ok(Some(value))
}

/// Implements `JSON.DEL`: removes the values that a path selects, and replies with their number, not counting those
/// within another removed value. A place is the list of child indexes that lead from the root to a value.
pub(super) fn del<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let budget = &context.json_budget();
    let path = optional_path(args, 2, budget)?;
    let Some(record) = context.document(key)? else { return Ok(Reply::Integer(0)) };
    if path.is_root() {
        context.delete(key);
        return Ok(Reply::Integer(1));
    }

    let mut root = parsed(key, &record, budget)?;
    let mut places = outermost(path.places(&root, budget)?);
    if places.is_empty() {
        return Ok(Reply::Integer(0));
    }

    // A removal moves the later children of its parent, so deeper places come first, and siblings are removed at once.
    places.sort_by_key(|place| Reverse(place.len()));
    for siblings in places.chunk_by(|one, other| parent_of(one) == parent_of(other)) {
        if let Some(parent) = root.at_mut(parent_of(&siblings[0])) {
            remove_children(parent, siblings);
        }
    }

    // As in Redis, the key is deleted if its root array or object has become empty.
    if root.child_count() == Some(0) {
        context.delete(key);
    } else {
        context.replace_document(key, &record, &root, budget)?;
    }
    Ok(Reply::count(places.len()))
}

fn parent_of(place: &Place) -> &[usize] {
    &place[..place.len() - 1]
}

/// Removes the children at `places`, which are in ascending order, in a single pass. The last index of each place is
/// that of a child of `parent`.
fn remove_children(parent: &mut Json<'_>, places: &[Place]) {
    let mut removed = places.iter().map(|place| place[place.len() - 1]).peekable();
    // `retain` visits the children in order, so `indexes` yields the index of each.
    let mut indexes = 0..;
    let mut is_kept = || {
        let index = indexes.next();
        removed.next_if(|next| Some(*next) == index).is_none()
    };

    match parent {
        Json::Array(elements) => elements.retain(|_| is_kept()),
        Json::Object(members) => members.retain(|_| is_kept()),
        _ => {}
    }
}

/// Implements `JSON.CLEAR`: empties the selected arrays and objects, and sets the selected numbers to 0. Replies with
/// the number of values that changed, not counting those within another selected value.
pub(super) fn clear<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    if args.len() > 3 {
        return Err(ErrorReply::wrong_arity("json.clear").into());
    }
    let key = args.at(1);
    let budget = &context.json_budget();
    let path = optional_path(args, 2, budget)?;
    let record = context.document(key)?.ok_or_else(no_key)?;
    let mut root = parsed(key, &record, budget)?;

    let mut cleared = 0;
    for place in outermost(path.places(&root, budget)?) {
        match root.at_mut(&place) {
            Some(Json::Array(elements)) if !elements.is_empty() => elements.clear(),
            Some(Json::Object(members)) if !members.is_empty() => members.clear(),
            Some(Json::Number(number)) if number.to_float() != 0.0 => *number = Number::Integer(0),
            _ => continue,
        }
        cleared += 1;
    }

    if cleared > 0 {
        context.replace_document(key, &record, &root, budget)?;
    }
    Ok(Reply::count(cleared))
}
