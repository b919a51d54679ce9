//! What the page of a cluster's backup says beside the files: which namespaces there are, and which node gave which trees.
//!
//! ```text
//! namespace 0 5310003…                          id, and the row of the store's table of namespaces in hexadecimal
//! functions 7b2276…                             the libraries of functions, in as many of these lines as it takes
//! users 7b2276…                                 the same of the users
//! node n1                                       a node, numbered from 0 in this order; its files are below `files/<number>/`
//! tree 0 3 1099511627999 n0/s3                  of that node: namespace, place of the shard, version up to which it counts, name
//! absent n4                                     a node that was not needed and did not answer
//! absent data: shard 3 of namespace 0 …         data that a partial backup lacks
//! ```

use super::page::{number, wrong};
use kvorum_catalog::ShardId;
use kvorum_catalog::namespace_row::Row;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

/// Bytes of libraries and users in one line: as text they are twice as long.
const LINE_BYTES: usize = 1024;

/// Marks an `absent` line that describes missing data. Earlier releases reject a page with a new kind of
/// line, but can restore one with these.
const MISSING_DATA: &str = "data: ";

/// What nodes of a cluster gave to a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parts {
    /// The namespaces that there were, by id.
    pub(crate) namespaces: BTreeMap<u16, Row>,
    /// The libraries of functions that there were, as [`Libraries::encode`](kvorum_catalog::functions::Libraries::encode) writes them; empty: none.
    pub(crate) functions: Vec<u8>,
    /// The users that there were, encoded in the same way; empty: none was ever changed.
    pub(crate) users: Vec<u8>,
    /// The nodes that gave something.
    pub nodes: Vec<NodePart>,
    /// Names of nodes that did not answer, and without which nothing is missing.
    pub absent: Vec<String>,
    /// Descriptions of the data that a partial backup lacks. Empty if the backup is complete.
    pub missing: Vec<String>,
}

/// What a node gave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePart {
    /// Its name.
    pub name: String,
    pub(crate) trees: Vec<TreePart>,
}

/// A shard, as one of the nodes that keep it gave it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TreePart {
    pub(crate) shard: ShardId,
    /// What is newer does not belong to the backup.
    pub(crate) upto: u64,
    /// The name of its tree in the node's part.
    pub(crate) tree: String,
}

impl Parts {
    pub(super) fn add_text(&self, text: &mut String) {
        for (id, row) in &self.namespaces {
            text.push_str(&format!("namespace {id} {}\n", text_of(&row.encode())));
        }
        for (word, bytes) in [("functions", &self.functions), ("users", &self.users)] {
            for piece in bytes.chunks(LINE_BYTES) {
                text.push_str(&format!("{word} {}\n", text_of(piece)));
            }
        }
        for node in &self.nodes {
            text.push_str(&format!("node {}\n", in_a_line(&node.name)));
            for TreePart { shard, upto, tree } in &node.trees {
                text.push_str(&format!("tree {} {} {upto} {tree}\n", shard.namespace, shard.index));
            }
        }
        self.absent.iter().for_each(|name| text.push_str(&format!("absent {}\n", in_a_line(name))));
        for data in &self.missing {
            text.push_str(&format!("absent {MISSING_DATA}{}\n", in_a_line(data)));
        }
    }

    /// Takes in a line; fails if it is none of these.
    pub(super) fn take(&mut self, line: &str) -> io::Result<()> {
        let unknown = || wrong(format!("an unknown line: {line:?}"));
        let (word, rest) = line.split_once(' ').ok_or_else(unknown)?;
        match word {
            "namespace" => {
                let (id, row) = rest.split_once(' ').ok_or_else(unknown)?;
                let row = Row::decode(&bytes_of(row).ok_or_else(unknown)?);
                let row = row.map_err(|lacks| wrong(format!("namespace {id} lacks {lacks}")))?;
                self.namespaces.insert(small(id)?, row);
            }
            "functions" => self.functions.extend(bytes_of(rest).ok_or_else(unknown)?),
            "users" => self.users.extend(bytes_of(rest).ok_or_else(unknown)?),
            "node" => self.nodes.push(NodePart { name: rest.to_owned(), trees: Vec::new() }),
            "tree" => {
                let mut words = rest.splitn(4, ' ');
                let mut next = || words.next().ok_or_else(unknown);
                let shard = ShardId { namespace: small(next()?)?, index: small(next()?)? };
                let (upto, tree) = (number(next()?)?, next()?.to_owned());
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

/// Names may come from untrusted clients: characters that would end the line or hide in it are
/// escaped.
fn in_a_line(name: &str) -> String {
    name.chars()
        .flat_map(|letter| if letter.is_control() { letter.escape_default().collect() } else { vec![letter] })
        .collect()
}

fn small(text: &str) -> io::Result<u16> {
    u16::try_from(number(text)?).map_err(|_| wrong(format!("{text} is too large")))
}

fn text_of(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bytes_of(text: &str) -> Option<Vec<u8>> {
    let pair = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(pair).collect()
}
