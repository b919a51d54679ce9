//! `JSON.GET` and `JSON.MGET`.

use super::document::{no_path, parsed};
use super::replies::{self, Format};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::json::{Budget, Json, Layout, Path, Writer};
use crate::reply::Reply;
use crate::value_type::ValueType;
use crate::view::Record;
use foldhash::HashSet;

/// The length of the longest option of `JSON.GET`.
const OPTION_BYTES_MAX: usize = "NOESCAPE".len();

struct GetOptions<'r> {
    paths: Vec<Path<'r>>,
    layout: Layout<'r>,
    format: Format,
}

impl<'r> GetOptions<'r> {
    /// Parses the arguments of `JSON.GET` after the key. Every word that is not an option is a path, and the default
    /// path is the root. `NOESCAPE` is accepted and has no effect.
    fn parse(args: Args<'r>, budget: &Budget) -> Result<GetOptions<'r>, Stop> {
        let mut options = GetOptions { paths: Vec::new(), layout: Layout::default(), format: Format::Text };
        let mut words = args.from(2).iter().copied();

        while let Some(word) = words.next() {
            let is =
                |option: &str| word.len() <= OPTION_BYTES_MAX && word.eq_ignore_ascii_case(option.as_bytes());
            let mut value = || words.next().ok_or_else(|| ErrorReply::wrong_arity("json.get"));
            if is("INDENT") {
                options.layout.indent = value()?;
            } else if is("NEWLINE") {
                options.layout.newline = value()?;
            } else if is("SPACE") {
                options.layout.space = value()?;
            } else if is("FORMAT") {
                options.format = Format::parse(value()?, b"STRING")?;
            } else if !is("NOESCAPE") {
                options.paths.push(Path::parse(word, budget)?);
            }
        }

        if options.paths.is_empty() {
            options.paths.push(Path::root());
        }
        Ok(options)
    }
}

/// Implements `JSON.GET`. One path yields the JSON text of what it selects, and several yield an object with a member
/// for each distinct path. With `FORMAT EXPAND` or `EXPAND1`, the reply is an array of values for each path instead.
pub(super) fn get<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let key = args.at(1);
    let budget = &context.json_budget();
    let GetOptions { mut paths, layout, format } = GetOptions::parse(args, budget)?;
    let Some(record) = context.document(key)? else { return Ok(Reply::Nil) };

    if format == Format::Text
        && let [path] = &paths[..]
    {
        return text_at(key, &record, path, layout, budget)?.ok_or_else(no_path);
    }

    let root = parsed(key, &record, budget)?;
    if format != Format::Text {
        let values_at = |path: &Path<'_>| {
            replies::array(path.values(&root, budget)?, |value| format.reply(value, layout, budget))
        };
        return replies::array(&paths, values_at);
    }

    let mut seen_paths = HashSet::default();
    paths.retain(|path| seen_paths.insert(path.text));
    // Only if all paths are legacy ones (without `$`) does each yield its first value instead of an array.
    let are_legacy = paths.iter().all(|path| path.is_legacy);
    let write = |writer: &mut Writer<'_>, path: &Path<'_>| {
        write_values(writer, &path.values(&root, budget)?, are_legacy)
    };
    replies::text(layout, budget, |writer| writer.object(paths.iter().map(|path| (path.text, path)), write))
}

/// Implements `JSON.MGET key … path`: replies with the text of what the path selects in each document, or with nil for
/// a key that is absent or of another type.
pub(super) fn mget<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let budget = &context.json_budget();
    let Some((path, keys)) = args.from(1).split_last() else { return Err(ErrorReply::syntax().into()) };
    let path = Path::parse(path, budget)?;

    replies::array(keys, |key| {
        let record = context.record(key)?.filter(|record| record.value_type == ValueType::Json);
        let Some(record) = record else { return Ok(Reply::Nil) };

        // The memory of each parsed document counts only while it is in use, whereas that of the replies adds up.
        let reply =
            budget.scoped(|| text_at(key, &record, &path, Layout::default(), budget))?.unwrap_or(Reply::Nil);
        budget.allocate(reply.value_bytes() as usize)?;
        Ok(reply)
    })
}

/// Returns the text of what a path selects, or `None` if a legacy path selects nothing. A legacy path (one without `$`)
/// yields its first value, and any other an array of all values.
fn text_at(
    key: &[u8],
    record: &Record,
    path: &Path<'_>,
    layout: Layout<'_>,
    budget: &Budget,
) -> Result<Option<Reply>, Stop> {
    // The stored text is already that of the root.
    if path.is_root() && layout == Layout::default() {
        budget.check_room(record.value.len())?;
        let text = if path.is_legacy {
            record.value.clone()
        } else {
            [b"[", &record.value[..], b"]"].concat().into()
        };
        return Ok(Some(Reply::Bulk(text)));
    }

    let root = parsed(key, record, budget)?;
    let values = path.values(&root, budget)?;
    if path.is_legacy && values.is_empty() {
        return Ok(None);
    }
    replies::text(layout, budget, |writer| write_values(writer, &values, path.is_legacy)).map(Some)
}

/// Writes an array of the values, or for a legacy path the first of them.
fn write_values(writer: &mut Writer<'_>, values: &[&Json<'_>], is_legacy: bool) -> Result<(), Stop> {
    if is_legacy {
        writer.value(values.first().ok_or_else(no_path)?)
    } else {
        writer.array(values.iter().copied())
    }
}
