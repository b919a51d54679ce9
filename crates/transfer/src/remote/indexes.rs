//! Reads and writes the definitions of search indexes. Only Kvorum returns the arguments of `FT.CREATE`. For other
//! servers they are derived from `FT.INFO`.

use super::client::Client;
use super::connection::refusable;
use crate::data::record::Index;
use crate::error::{Error, Result, printable};
use crate::reply::Reply;

/// The settings that Redis reports for every index. They matter only if a document has the field that they name.
const IMPLIED: [[&str; 2]; 3] =
    [["language_field", "__language"], ["score_field", "__score"], ["payload_field", "__payload"]];

/// Gives the namespace `into` each index of the database `from`, in place of another definition with the same name.
/// Returns a description of each index that the target has refused, or why the source does not list them.
///
/// The outer error is a failure of a connection or a server.
pub(crate) fn copy_indexes(
    source: &mut Client,
    from: &str,
    target: &mut Client,
    into: &str,
) -> Result<Result<Vec<String>, String>> {
    let indexes = match refusable(read_indexes(source, from))? {
        Ok(indexes) => indexes,
        Err(why) => return Ok(Err(why)),
    };

    let mut refused = Vec::new();
    for index in indexes {
        let index = Index { namespace: into.into(), ..index };
        if let Err(why) = refusable(put_index(target, &index))? {
            refused.push(format!("search index {}: {why}", printable(&index.name)));
        }
    }
    Ok(Ok(refused))
}

/// Returns the indexes of a namespace. A server without search has none.
pub(crate) fn read_indexes(client: &mut Client, namespace: &str) -> Result<Vec<Index>> {
    let listed = match refusable(client.call(namespace, &[b"FT._LIST", b"WITHDEFINITIONS"]))? {
        Ok(listed) => listed,
        Err(why) if why.to_lowercase().contains("unknown command") => return Ok(Vec::new()),
        Err(_) => client.call(namespace, &[b"FT._LIST"])?,
    };

    let mut indexes = Vec::new();
    for entry in listed.items() {
        // A server that ignores or refuses the option lists only names.
        let (name, arguments) = match entry.items() {
            [name, arguments @ ..] => (name, arguments.iter().map(word).collect()),
            [] => (entry, definition(&client.call(namespace, &[b"FT.INFO", entry.bytes()])?)),
        };
        indexes.push(Index { namespace: namespace.into(), name: name.bytes().to_vec(), arguments });
    }
    Ok(indexes)
}

/// Creates an index. Another one of that name is kept if its definition is the same or the new one is refused, and
/// replaced otherwise. This can be repeated.
pub(crate) fn put_index(target: &mut Client, index: &Index) -> Result<()> {
    if create_index(target, index)? {
        return Ok(());
    }

    let existing = read_indexes(target, &index.namespace)?;
    if !existing.iter().any(|other| other.name == index.name && other.arguments == index.arguments) {
        drop_index(target, &index.namespace, &index.name)?;
        create_index(target, index)?;
    }
    Ok(())
}

/// Creates an index, and returns `false` if its name is in use. That is also so if the client has repeated the command
/// after a lost reply.
pub(crate) fn create_index(target: &mut Client, index: &Index) -> Result<bool> {
    match target.call(&index.namespace, &index.command()) {
        Err(Error::Refused(why)) if why.contains("Index already exists") => Ok(false),
        created => created.map(|_| true),
    }
}

/// Drops an index if it exists, and keeps its documents.
pub(crate) fn drop_index(target: &mut Client, namespace: &str, name: &[u8]) -> Result<()> {
    match target.call(namespace, &[b"FT.DROPINDEX", name]) {
        Err(Error::Refused(why)) if why.to_lowercase().contains("unknown index name") => Ok(()),
        dropped => dropped.map(drop),
    }
}

/// Converts a reply to `FT.INFO` to the arguments of `FT.CREATE` after the index's name. Settings with their default
/// value are left out. Unknown ones are passed on, so that the target names them when it refuses the index.
fn definition(info: &Reply) -> Vec<String> {
    let mut words = Vec::new();
    for [name, value] in info.field("index_definition").items().as_chunks().0 {
        let name = name.text();
        match name.as_str() {
            "key_type" => words.extend(["ON".to_owned(), word(value)]),
            "prefixes" => words.extend(counted("PREFIX", value.items().iter().map(word).collect())),
            "default_score" if word(value) == "1" => {}
            "default_score" => words.extend(["SCORE".to_owned(), word(value)]),
            "default_language" if word(value) == "english" => {}
            "default_language" => words.extend(["LANGUAGE".to_owned(), word(value)]),
            "indexes_all" => {}
            _ if IMPLIED.contains(&[&name, &word(value)]) => {}
            _ => words.extend([name.to_uppercase(), word(value)]),
        }
    }

    words.extend(info.field("index_options").items().iter().map(word));
    if *info.field("stopwords_list") != Reply::Nil {
        words.extend(counted("STOPWORDS", info.field("stopwords_list").items().iter().map(word).collect()));
    }

    words.push("SCHEMA".to_owned());
    for attribute in info.field("attributes").items() {
        words.extend(field(attribute));
    }
    words
}

/// Converts one attribute in the reply to `FT.INFO` to the arguments that declare it in the `SCHEMA` of `FT.CREATE`.
fn field(attribute: &Reply) -> Vec<String> {
    let [identifier, name, kind] = ["identifier", "attribute", "type"].map(|key| word(attribute.field(key)));
    let mut words = vec![identifier, "AS".to_owned(), name, kind];

    let mut algorithm = None;
    let mut vector_options = Vec::new();
    let mut flags = Vec::new();
    // The first six items are the three pairs that were read above.
    let mut options = attribute.items().iter().skip(6).map(word);
    while let Some(option) = options.next() {
        let mut value = || options.next().unwrap_or_default();
        match option.as_str() {
            "algorithm" => algorithm = Some(value()),
            "data_type" => vector_options.extend(["TYPE".to_owned(), value()]),
            "WEIGHT" | "SEPARATOR" | "PHONETIC" => {
                let value = value();
                // The tags of a JSON document have no separator by default.
                if !value.is_empty() {
                    flags.extend([option, value]);
                }
            }
            // Except for `M`, the options of a vector are the ones that are not in upper case.
            _ if option == "M" || option != option.to_uppercase() => {
                vector_options.extend([option.to_uppercase(), value()]);
            }
            _ => flags.push(option),
        }
    }

    // A vector field is declared as its algorithm, the number of the words of its options, and those words.
    match algorithm {
        Some(algorithm) => words.extend(counted(&algorithm, vector_options)),
        None => words.extend(vector_options),
    }
    words.extend(flags);
    words
}

fn counted(name: &str, items: Vec<String>) -> Vec<String> {
    [name.to_owned(), items.len().to_string()].into_iter().chain(items).collect()
}

/// Returns an integer or a string reply as text.
fn word(reply: &Reply) -> String {
    reply
        .number()
        .filter(|_| reply.bytes().is_empty())
        .map_or_else(|| reply.text(), |number| number.to_string())
}
