//! Copies the definitions of search indexes. No server returns the arguments of `FT.CREATE`, so they are derived from
//! `FT.INFO`.

use super::client::Client;
use super::connection::refusable;
use crate::error::{Result, printable};
use crate::reply::Reply;

/// The settings that Redis reports for every index. They matter only if a document has the field that they name.
const IMPLIED: [[&str; 2]; 3] =
    [["language_field", "__language"], ["score_field", "__score"], ["payload_field", "__payload"]];

/// Gives the namespace `into` each index of the database `from`, in place of another definition with the same name.
/// Returns a description of each index that the target has refused, or why the source does not list them.
///
/// The outer error is a failure of a connection or a server. A source without search has no indexes.
pub(crate) fn copy_indexes(
    source: &mut Client,
    from: &str,
    target: &mut Client,
    into: &str,
) -> Result<Result<Vec<String>, String>> {
    let names = match refusable(source.call(from, &[b"FT._LIST"]))? {
        Ok(names) => names,
        Err(why) if why.to_lowercase().contains("unknown") => return Ok(Ok(Vec::new())),
        Err(why) => return Ok(Err(why)),
    };

    let mut refused = Vec::new();
    for name in names.items().iter().map(Reply::bytes) {
        let copied = source
            .call(from, &[b"FT.INFO", name])
            .and_then(|info| create_or_replace_index(target, into, name, &info));
        if let Err(why) = refusable(copied)? {
            refused.push(format!("search index {}: {why}", printable(name)));
        }
    }
    Ok(Ok(refused))
}

/// Creates the search index that `info`, the source's reply to `FT.INFO`, describes. An index of that name at the target
/// is kept if its definition is the same, and replaced otherwise.
fn create_or_replace_index(target: &mut Client, namespace: &str, name: &[u8], info: &Reply) -> Result<()> {
    let wanted = definition(info);
    if let Ok(existing) = refusable(target.call(namespace, &[b"FT.INFO", name]))? {
        if definition(&existing) == wanted {
            return Ok(());
        }
        target.call(namespace, &[b"FT.DROPINDEX", name])?;
    }

    let words = [&b"FT.CREATE"[..], name].into_iter().chain(wanted.iter().map(String::as_bytes));
    match target.call(namespace, &Vec::from_iter(words)) {
        // The client has repeated the command after a lost reply.
        Err(error) if error.to_string().contains("Index already exists") => Ok(()),
        created => created.map(drop),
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
