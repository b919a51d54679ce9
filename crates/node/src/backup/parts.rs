//! The additional lines in the manifest of a cluster backup: the namespaces, and the trees of each node.
//!
//! ```text
//! namespace 0 5310003…               id, and the row of the namespace table in hexadecimal
//! functions 7b2276…                  the function libraries, on as many lines as needed
//! users 7b2276…                      the users, likewise
//! node n1                            a node; numbered from 0 in this order, files in `files/<number>/`
//! tree 0 3 1099511627999 n0/s3       a tree of that node: namespace, shard index, highest version, name
//! absent n4                          a node that did not respond and was not needed
//! absent data: shard 3 of namesp…    data that a partial backup lacks
//! ```

use super::page::{number, wrong};
use kvorum_catalog::ShardId;
use kvorum_catalog::namespace_row::Row;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

/// The number of bytes of libraries or users per line. Hexadecimal encoding doubles their length.
const LINE_BYTES: usize = 1024;

/// The prefix of an `absent` line of the backup manifest that describes missing data. Earlier releases reject
/// a manifest with a new kind of line, but can restore one with these.
const MISSING_DATA: &str = "data: ";

/// The contributions of a cluster's nodes to a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parts {
    /// The cluster version, or 0 if the backup records none.
    pub(crate) version: u16,
    /// The namespaces at the time of the backup, by id.
    pub(crate) namespaces: BTreeMap<u16, Row>,
    /// The function libraries as encoded by
    /// [`Libraries::encode`](kvorum_catalog::functions::Libraries::encode); empty if there are none.
    pub(crate) functions: Vec<u8>,
    /// The encoded user accounts; empty if they were never changed.
    pub(crate) users: Vec<u8>,
    /// The nodes that contributed data.
    pub nodes: Vec<NodePart>,
    /// The names of nodes that did not respond and were not needed.
    pub absent: Vec<String>,
    /// Descriptions of the data that a partial backup lacks. Empty if the backup is complete.
    pub missing: Vec<String>,
}

/// One node's contribution to a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePart {
    /// The node's name.
    pub name: String,
    pub(crate) trees: Vec<TreePart>,
}

/// One node's copy of a shard in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TreePart {
    pub(crate) shard: ShardId,
    /// The highest version that belongs to the backup.
    pub(crate) upto: u64,
    /// The name of the shard's tree in the node's files.
    pub(crate) tree: String,
}

impl Parts {
    /// Appends to `text` the manifest lines that only a cluster backup has. `parse_line` reads them back.
    pub(super) fn add_text(&self, text: &mut String) {
        // Release 0.2.0 refuses a backup with this line, and can restore one without it.
        if self.version > kvorum_catalog::version::OLDEST {
            text.push_str(&format!("version {}\n", self.version));
        }

        for (id, row) in &self.namespaces {
            text.push_str(&format!("namespace {id} {}\n", encode_hex(&row.encode())));
        }
        for (word, bytes) in [("functions", &self.functions), ("users", &self.users)] {
            for piece in bytes.chunks(LINE_BYTES) {
                text.push_str(&format!("{word} {}\n", encode_hex(piece)));
            }
        }

        for node in &self.nodes {
            text.push_str(&format!("node {}\n", escape_controls(&node.name)));
            for TreePart { shard, upto, tree } in &node.trees {
                text.push_str(&format!("tree {} {} {upto} {tree}\n", shard.namespace, shard.index));
            }
        }

        for name in &self.absent {
            text.push_str(&format!("absent {}\n", escape_controls(name)));
        }
        // Missing data is written as `absent` lines too, because earlier releases reject a new kind of line.
        for data in &self.missing {
            text.push_str(&format!("absent {MISSING_DATA}{}\n", escape_controls(data)));
        }
    }

    /// Parses one of the manifest lines that only a cluster backup has, and adds its contents to `self`. A `tree` line
    /// belongs to the last `node` line. Fails if the line is malformed or of an unknown kind.
    pub(super) fn parse_line(&mut self, line: &str) -> io::Result<()> {
        let unknown = || wrong(format!("an unknown line: {line:?}"));
        let (word, rest) = line.split_once(' ').ok_or_else(unknown)?;

        match word {
            "namespace" => {
                let (id, row) = rest.split_once(' ').ok_or_else(unknown)?;
                let row = Row::decode(&decode_hex(row).ok_or_else(unknown)?);
                let row = row.map_err(|lacks| wrong(format!("namespace {id} lacks {lacks}")))?;
                self.namespaces.insert(parse_u16(id)?, row);
            }
            "version" => match parse_u16(rest)? {
                version @ ..=kvorum_catalog::version::NEWEST => self.version = version,
                version => return Err(wrong(format!("cluster version {version} needs a newer release"))),
            },
            "functions" => self.functions.extend(decode_hex(rest).ok_or_else(unknown)?),
            "users" => self.users.extend(decode_hex(rest).ok_or_else(unknown)?),
            "node" => self.nodes.push(NodePart { name: rest.to_owned(), trees: Vec::new() }),
            "tree" => {
                let mut words = rest.splitn(4, ' ');
                let mut next = || words.next().ok_or_else(unknown);
                let shard = ShardId { namespace: parse_u16(next()?)?, index: parse_u16(next()?)? };
                let upto = number(next()?)?;
                let tree = next()?.to_owned();
                let node = self.nodes.last_mut().ok_or_else(unknown)?;
                node.trees.push(TreePart { shard, upto, tree });
            }
            "absent" => match rest.strip_prefix(MISSING_DATA) {
                Some(data) => self.missing.push(data.to_owned()),
                None => self.absent.push(rest.to_owned()),
            },
            _ => return Err(unknown()),
        }
        Ok(())
    }
}

/// Escapes control characters, which could end the line or hide text in it. Names may come from untrusted
/// clients.
fn escape_controls(name: &str) -> String {
    name.chars()
        .flat_map(|letter| if letter.is_control() { letter.escape_default().collect() } else { vec![letter] })
        .collect()
}

fn parse_u16(text: &str) -> io::Result<u16> {
    u16::try_from(number(text)?).map_err(|_| wrong(format!("{text} is too large")))
}

fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let pair = |offset: usize| u8::from_str_radix(text.get(offset..offset + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(pair).collect()
}
