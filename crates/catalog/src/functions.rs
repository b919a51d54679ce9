//! The function libraries of a store or cluster, for `FUNCTION` and `FCALL`, and the changes that apply to
//! them. The functions that a library registers are determined beforehand. This module runs no Lua, so all
//! nodes reach the same state.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum total size of all libraries, in bytes: their source code, names and descriptions, plus
/// [`ENTRY_BYTES`] for each library and function.
pub const LIBRARIES_BYTES_MAX: usize = 1 << 20;

/// The part of [`LIBRARIES_BYTES_MAX`] that one [owner](LibraryRow::owner) may use, and the part for all owners
/// together, which leaves room for the administrator.
const OWNER_BYTES_MAX: usize = LIBRARIES_BYTES_MAX / 8;
const ALL_OWNERS_BYTES_MAX: usize = LIBRARIES_BYTES_MAX / 4 * 3;

/// The fixed number of bytes that each Lua library and each of its functions counts towards the size limit of
/// all libraries.
pub const ENTRY_BYTES: usize = 64;

/// A function that a library has registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionRow {
    /// The name used by `FCALL`. It is case-insensitive and unique across libraries.
    pub name: String,
    /// The description given by the library.
    pub description: Option<String>,
    /// The flags passed to `redis.register_function`.
    pub flags: Vec<String>,
}

/// A library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LibraryRow {
    /// The full source code, including the line that names the library.
    #[serde(with = "any_bytes")]
    pub text: Bytes,
    /// The functions that the library registers when it is loaded.
    pub functions: Vec<FunctionRow>,
    /// The user who has loaded the library, if that user is restricted to some namespaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

impl LibraryRow {
    /// Returns the size that this library, called `name`, counts towards the limits.
    fn bytes(&self, name: &str) -> usize {
        let function_bytes = |function: &FunctionRow| {
            function.name.len() + function.description.as_ref().map_or(0, String::len) + ENTRY_BYTES
        };
        name.len() + self.text.len() + ENTRY_BYTES + self.functions.iter().map(function_bytes).sum::<usize>()
    }
}

/// All libraries, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Libraries {
    /// Increases with every change. Of two states of the same cluster, the one with the higher version is
    /// newer.
    pub version: u64,
    /// The Lua function libraries, by name.
    pub rows: BTreeMap<String, LibraryRow>,
}

/// A change to the libraries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FunctionsChange {
    /// Adds a library, or replaces the library of the same name.
    Load {
        /// The library's name.
        name: String,
        /// The library to load.
        library: LibraryRow,
        /// Whether an existing library of this name may be replaced.
        replaces: bool,
    },
    /// Deletes a library.
    Delete {
        /// The library's name.
        name: String,
    },
    /// Deletes all libraries.
    Flush,
    /// Installs the libraries that a store had before it founded a cluster. Ignored if the cluster's
    /// libraries have ever changed.
    Found(Libraries),
    /// Loads several libraries atomically.
    Restore {
        /// The libraries, by name.
        libraries: BTreeMap<String, LibraryRow>,
        /// How existing libraries are treated.
        policy: RestorePolicy,
    },
}

/// How `FUNCTION RESTORE` treats existing libraries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePolicy {
    /// Deletes all existing libraries.
    Flush,
    /// Keeps existing libraries, and fails if one has the name of a restored library.
    #[default]
    Append,
    /// Replaces existing libraries that have the name of a restored library.
    Replace,
}

impl Libraries {
    /// Applies a change atomically. The error messages match those of Redis.
    pub fn apply(&mut self, change: &FunctionsChange) -> Result<(), String> {
        // A new cluster takes over the libraries of the store that founded it, including their version.
        if let FunctionsChange::Found(libraries) = change {
            if self.is_untouched() {
                self.clone_from(libraries);
            }
            return Ok(());
        }

        // Work on a copy, so that a failure changes nothing.
        let mut rows = match change {
            FunctionsChange::Flush | FunctionsChange::Restore { policy: RestorePolicy::Flush, .. } => {
                BTreeMap::new()
            }
            _ => self.rows.clone(),
        };

        match change {
            FunctionsChange::Load { name, library, replaces } => add(&mut rows, name, library, *replaces)?,
            FunctionsChange::Delete { name } => {
                rows.remove(name).ok_or("Library not found")?;
            }
            FunctionsChange::Flush | FunctionsChange::Found(_) => {}
            FunctionsChange::Restore { libraries, policy } => {
                // Remove all replaced libraries before adding any, because a function may have moved from one
                // library to another.
                if *policy == RestorePolicy::Replace {
                    rows.retain(|name, _| !libraries.contains_key(name));
                }
                for (name, library) in libraries {
                    // Redis does not quote the name here, unlike in the error of `FUNCTION LOAD`.
                    if rows.contains_key(name) {
                        return Err(format!("Library {name} already exists"));
                    }
                    add(&mut rows, name, library, false)?;
                }
            }
        }

        let bytes: usize = rows.iter().map(|(name, row)| row.bytes(name)).sum();
        if bytes > LIBRARIES_BYTES_MAX {
            return Err(format!(
                "the libraries would total {bytes} bytes, more than the limit of {LIBRARIES_BYTES_MAX}"
            ));
        }
        check_owners(&rows)?;

        self.rows = rows;
        self.version += 1;
        Ok(())
    }

    /// Returns whether the libraries have never been changed.
    pub fn is_untouched(&self) -> bool {
        self.version == 0
    }

    /// Encodes the libraries in the format used in the store and in backups.
    pub fn encode(&self) -> Vec<u8> {
        // Serializing strings, numbers and lists to JSON cannot fail.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Decodes the output of `encode`. The error describes what is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Libraries, String> {
        serde_json::from_slice(bytes).map_err(|error| error.to_string())
    }
}

/// Fails if the libraries of one owner (a user restricted to some namespaces), or of all owners together, exceed their
/// share of the space that all namespaces have for libraries.
fn check_owners(rows: &BTreeMap<String, LibraryRow>) -> Result<(), String> {
    let mut totals = BTreeMap::<&str, usize>::new();
    for (name, row) in rows {
        if let Some(owner) = &row.owner {
            *totals.entry(owner).or_default() += row.bytes(name);
        }
    }

    if totals.values().any(|bytes| *bytes > OWNER_BYTES_MAX) {
        return Err(format!(
            "the libraries of a user with the rule db= may total only {OWNER_BYTES_MAX} bytes"
        ));
    }
    if totals.values().sum::<usize>() > ALL_OWNERS_BYTES_MAX {
        return Err(format!(
            "the libraries of all users with the rule db= may total only {ALL_OWNERS_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}

/// Adds a library to `rows`. Fails if it exists and `replaces` is not set, or if another library has one of its function
/// names. `rows` may have lost the library of that name after a failure.
fn add(
    rows: &mut BTreeMap<String, LibraryRow>,
    name: &str,
    library: &LibraryRow,
    replaces: bool,
) -> Result<(), String> {
    if rows.remove(name).is_some() && !replaces {
        return Err(format!("Library '{name}' already exists"));
    }

    let is_taken = |wanted: &&FunctionRow| {
        rows.values()
            .flat_map(|row| &row.functions)
            .any(|known| known.name.eq_ignore_ascii_case(&wanted.name))
    };
    if let Some(taken) = library.functions.iter().find(is_taken) {
        return Err(format!("Function {} already exists", taken.name));
    }

    rows.insert(name.to_owned(), library.clone());
    Ok(())
}

/// Serializes bytes as a string with one character per byte, so that ASCII stays readable and arbitrary bytes
/// round-trip.
mod any_bytes {
    use bytes::Bytes;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&bytes.iter().map(|byte| char::from(*byte)).collect::<String>())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        let text = String::deserialize(from)?;
        let bytes = text.chars().map(|letter| u8::try_from(u32::from(letter)));
        let bytes: Result<Vec<u8>, _> = bytes.collect();
        bytes
            .map(Bytes::from)
            .map_err(|_| D::Error::custom("a character above U+00FF does not encode a byte"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(text: &'static str, functions: &[&str]) -> LibraryRow {
        let row = |name: &&str| FunctionRow {
            name: (*name).to_owned(),
            description: None,
            flags: vec!["no-writes".to_owned()],
        };
        LibraryRow { text: text.into(), functions: functions.iter().map(row).collect(), owner: None }
    }

    fn load(name: &str, functions: &[&str], replaces: bool) -> FunctionsChange {
        FunctionsChange::Load { name: name.to_owned(), library: library("text", functions), replaces }
    }

    fn restore(libraries: &[(&str, &[&str])], policy: RestorePolicy) -> FunctionsChange {
        let libraries = libraries.iter().map(|(name, f)| ((*name).to_owned(), library("text", f)));
        FunctionsChange::Restore { libraries: libraries.collect(), policy }
    }

    fn names(all: &Libraries) -> String {
        let row = |(name, row): (&String, &LibraryRow)| {
            let functions: Vec<&str> = row.functions.iter().map(|f| f.name.as_str()).collect();
            format!("{name}:{}", functions.join(","))
        };
        all.rows.iter().map(row).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_change_to_the_libraries_is_atomic() {
        let mut all = Libraries::default();
        all.apply(&load("a", &["f", "g"], false)).unwrap();
        assert_eq!(all.apply(&load("a", &["h"], false)).unwrap_err(), "Library 'a' already exists");
        assert_eq!(all.apply(&load("b", &["h", "F"], true)).unwrap_err(), "Function F already exists");
        all.apply(&load("a", &["f", "h"], true)).unwrap();
        all.apply(&load("b", &["g"], false)).unwrap();
        assert_eq!((names(&all).as_str(), all.version), ("a:f,h b:g", 3));
        let delete = FunctionsChange::Delete { name: "c".to_owned() };
        assert_eq!(all.apply(&delete).unwrap_err(), "Library not found");
        let error = all.apply(&restore(&[("c", &["x"]), ("d", &["g"])], RestorePolicy::Append)).unwrap_err();
        assert_eq!((error.as_str(), names(&all).as_str()), ("Function g already exists", "a:f,h b:g"));
        // A restore may move functions between libraries: here `a` and `b` swap the functions `f` and `g`.
        all.apply(&restore(&[("a", &["g"]), ("b", &["f"])], RestorePolicy::Replace)).unwrap();
        assert_eq!(names(&all), "a:g b:f");
        all.apply(&restore(&[("z", &["g"])], RestorePolicy::Flush)).unwrap();
        assert_eq!(names(&all), "z:g");
        all.apply(&FunctionsChange::Flush).unwrap();
        assert_eq!((names(&all).as_str(), all.version), ("", 6));
        let mut other = Libraries::default();
        other.apply(&load("b", &["f"], false)).unwrap();
        all.apply(&FunctionsChange::Found(other.clone())).unwrap();
        assert_eq!((names(&all).as_str(), all.version), ("", 6));
        let mut new = Libraries::default();
        new.apply(&FunctionsChange::Found(other.clone())).unwrap();
        assert_eq!(new, other);
    }

    #[test]
    fn the_total_size_of_all_libraries_is_limited() {
        let mut all = Libraries::default();
        let half = Bytes::from(vec![b'x'; LIBRARIES_BYTES_MAX / 2]);
        let load = |name: &str| FunctionsChange::Load {
            name: name.to_owned(),
            library: LibraryRow { text: half.clone(), functions: Vec::new(), owner: None },
            replaces: true,
        };
        all.apply(&load("a")).unwrap();
        assert!(all.apply(&load("b")).unwrap_err().contains("the limit of 1048576"));
        all.apply(&load("a")).unwrap();
    }

    #[test]
    fn libraries_with_arbitrary_bytes_round_trip() {
        let mut all = Libraries::default();
        all.apply(&load("a", &["f"], false)).unwrap();
        all.rows.get_mut("a").unwrap().text = (0..=255).collect::<Vec<u8>>().into();
        assert_eq!(Libraries::decode(&all.encode()).unwrap(), all);
        assert!(
            Libraries::decode(
                "{\"version\":1,\"rows\":{\"a\":{\"text\":\"ā\",\"functions\":[]}}}".as_bytes()
            )
            .is_err()
        );
    }
}
