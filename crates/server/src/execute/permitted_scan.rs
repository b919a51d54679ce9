//! `SCAN` for a user who may see only some of the keys that it would examine.
//!
//! An ordinary page ends after `COUNT` keys, and its cursor is derived from the last one. Removing hidden keys from it
//! would leave a cursor that reveals them. Here only visible keys count, and a page ends at one of them. Each range
//! that the user's patterns cover is scanned by itself, so most hidden keys are never read.

use super::caller::Execution;
use crate::acl::{KeyVisibility, Namespace, Rights};
use crate::memory::Account;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{Args, ErrorReply, Reply, ScanOptions, literal_prefix, pattern_matches, resolve};
use kvorum_node::{NamespaceId, Request, ScanOrder, Session};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The limits of a page, regardless of `COUNT`.
const PAGE_KEYS_MAX: usize = 10_000;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The maximum number of ranges that are scanned separately. More are replaced by their common prefix.
const RANGES_MAX: usize = 16;

/// A key with its part of the scan, which sort in the order of the scan.
type Place = (u16, Bytes);

/// The scan of the keys with one prefix.
struct Range {
    pattern: Vec<u8>,
    /// `None` at the end of the range.
    cursor: Option<Bytes>,
    /// The user's rules, until the first call has checked the client's cursor against them. Later cursors may be those
    /// of hidden keys.
    rules: Option<Bytes>,
    /// The last key that was returned, hidden or not.
    reached: Option<Place>,
    /// The `COUNT` of the next call.
    count: usize,
}

/// The first visible keys that have been found.
struct Page {
    keys: BTreeSet<Place>,
    bytes: usize,
    keys_max: usize,
}

impl Page {
    /// Returns the last key if the page is full.
    fn end(&self) -> Option<&Place> {
        let is_full = self.keys.len() >= self.keys_max || self.bytes >= PAGE_BYTES_MAX;
        if is_full { self.keys.last() } else { None }
    }

    /// Adds a key at its place in the order of the scan. Then removes keys from the end for as long as the page is full
    /// without them, so that it keeps the first ones.
    fn add(&mut self, (part, key): &Place) {
        // Copy the key, so that it does not pin the block that it was read from.
        if self.keys.insert((*part, Bytes::copy_from_slice(key))) {
            self.bytes += key.len();
        }

        while let Some(last_bytes) = self.keys.last().map(|(_, key)| key.len())
            && (self.keys.len() > self.keys_max || self.bytes - last_bytes >= PAGE_BYTES_MAX)
        {
            self.keys.pop_last();
            self.bytes -= last_bytes;
        }
    }
}

/// Reads one page of visible keys.
pub(crate) struct PermittedScan<'s> {
    shared: &'s Shared,
    execution: Execution<'s, Session>,
    namespace: NamespaceId,
}

impl<'s> PermittedScan<'s> {
    /// Prepares a scan with the read options of `session`.
    pub(crate) fn new(
        shared: &'s Shared,
        session: Session,
        account: &Arc<Account>,
        namespace: NamespaceId,
    ) -> Self {
        PermittedScan { shared, execution: Execution::new(shared, session, account), namespace }
    }

    /// Returns the reply to `SCAN` with these arguments. If it fails and a new copy has replaced the namespace, it is
    /// tried once more in that copy.
    pub(crate) async fn page(mut self, rights: &Rights, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let page = self.try_page(rights, args).await;
        let Err(error) = &page else { return page };

        // A copy has another order of keys, so the whole page is read again.
        let Some(copy) = self.shared.node.copy_after(self.namespace, error).await else { return page };
        self.namespace = copy;
        self.try_page(rights, args).await
    }

    /// Reads one page of `SCAN` that counts only the keys that the user may see, so that its cursor reveals no hidden
    /// key. It scans each prefix that the user's patterns cover separately and merges the results. `MATCH` and `TYPE`
    /// filter the finished page.
    async fn try_page(&mut self, rights: &Rights, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let spec = resolve(args)?;
        let options = ScanOptions::parse(args)?;
        let id = self.namespace;
        let namespace_name = self.shared.name_of(id);
        let name = || namespace_name.clone();

        let prefix = options.pattern.map(literal_prefix).unwrap_or_default();
        let visibility = rights.visibility_under(spec, Namespace { id, name: &name }, &prefix);
        let count = usize::try_from(options.count).map_or(PAGE_KEYS_MAX, |count| count.min(PAGE_KEYS_MAX));
        let cursor = Some(Bytes::copy_from_slice(args.at(1)));
        let new_range = |prefix: &Bytes| Range {
            pattern: pattern_of_prefix(prefix),
            cursor: cursor.clone(),
            rules: rights.script_rules().cloned(),
            reached: None,
            count,
        };
        let mut ranges: Vec<Range> = prefixes(&visibility, prefix).iter().map(new_range).collect();

        let order = self.shared.node.scan_order(id).await?;
        let mut page = Page { keys: BTreeSet::new(), bytes: 0, keys_max: count };
        // Always continue the range that is furthest behind, so that none is read far beyond the page.
        while let Some(range) =
            ranges.iter_mut().filter(|range| range.cursor.is_some()).min_by_key(|range| range.reached.clone())
            && page.end().is_none_or(|end| range.reached.as_ref() < Some(end))
        {
            for place in self.advance(range, order).await? {
                let (_, key) = &place;
                if rights.may_see(spec, Some(Namespace { id, name: &name }), key) {
                    page.add(&place);
                }
            }
        }

        let next_cursor = page.end().map_or(0, |(_, key)| self.shared.node.scan_cursor_after(order, key));
        let mut keys: Vec<Bytes> = page.keys.into_iter().map(|(_, key)| key).collect();
        keys.retain(|key| options.pattern.is_none_or(|pattern| pattern_matches(pattern, key)));
        if let Some(type_name) = options.type_name {
            keys = self.of_type(keys, type_name).await?;
        }

        Ok(Reply::Array(vec![
            Reply::bulk(next_cursor.to_string()),
            Reply::Array(keys.into_iter().map(Reply::Bulk).collect()),
        ]))
    }

    /// Runs the next `SCAN` of a range of keys, and returns the keys, hidden ones included, each with its part of the
    /// scan order. Advances the range's cursor and doubles its `COUNT`.
    async fn advance(&mut self, range: &mut Range, order: ScanOrder) -> Result<Vec<Place>, ErrorReply> {
        let cursor = range.cursor.take().unwrap_or_default();
        let count = range.count.to_string();
        let words = [&b"SCAN"[..], &cursor, b"MATCH", &range.pattern, b"COUNT", count.as_bytes()];
        // Only the first call is checked against the user's rules, because its cursor is the client's. Later cursors may
        // be those of hidden keys.
        self.execution.session.rules = range.rules.take();
        let replies = self.run(&[words]).await?;

        let unexpected = || ErrorReply::new("ERR unexpected reply to SCAN");
        let [Reply::Array(parts)] = replies.as_slice() else { return Err(unexpected()) };
        let [Reply::Bulk(next), Reply::Array(keys)] = parts.as_slice() else { return Err(unexpected()) };
        let place = |key: &Reply| match key {
            Reply::Bulk(key) => Ok((order.part_of(key), key.clone())),
            _ => Err(unexpected()),
        };
        let places: Vec<Place> = keys.iter().map(place).collect::<Result<_, _>>()?;

        range.cursor = (next != "0").then(|| next.clone());
        range.reached = range.reached.take().max(places.iter().max().cloned());
        range.count = (range.count * 2).min(PAGE_KEYS_MAX);
        Ok(places)
    }

    /// Returns those of `keys` whose type is `wanted`. The ranges are scanned without `TYPE`, because their replies must
    /// show how far they have come.
    async fn of_type(&mut self, keys: Vec<Bytes>, wanted: &[u8]) -> Result<Vec<Bytes>, ErrorReply> {
        let commands: Vec<[&[u8]; 2]> = keys.iter().map(|key| [&b"TYPE"[..], key]).collect();
        let types = self.run(&commands).await?;
        let is_wanted = |reply: &Reply| matches!(reply, Reply::Simple(name) if name.as_bytes().eq_ignore_ascii_case(wanted));
        Ok(keys.into_iter().zip(&types).filter(|(_, reply)| is_wanted(reply)).map(|(key, _)| key).collect())
    }

    /// Runs reads, and waits until their replies may be sent. Fails if one of them does.
    async fn run<const N: usize>(&mut self, commands: &[[&[u8]; N]]) -> Result<Vec<Reply>, ErrorReply> {
        let mut requests = Vec::with_capacity(commands.len());
        for args in commands.iter().map(|words| Args::new(words)) {
            requests.push(Request { namespace: self.namespace, spec: resolve(args)?, args });
        }

        let outcome = self.shared.node.run(&mut self.execution, &requests).await;
        let (replies, commit) = outcome.map_err(|error| ErrorReply::new(format!("ERR {error}")))?;
        if let Some(commit) = commit {
            commit.durable().await.map_err(|error| error.error_reply())?;
        }

        match replies.iter().find_map(Reply::error) {
            Some(error) => Err(error.clone()),
            None => Ok(replies),
        }
    }
}

/// Returns the prefixes to scan for the visible keys under `prefix`. Too many are replaced by the one prefix that the
/// user's patterns share.
fn prefixes(visibility: &KeyVisibility, prefix: Vec<u8>) -> Vec<Bytes> {
    let KeyVisibility::Some(starts) = visibility else { return vec![prefix.into()] };
    let ranges = starts.ranges(&prefix);
    if ranges.len() <= RANGES_MAX { ranges } else { vec![starts.common()] }
}

/// Returns the glob pattern that matches the keys with a prefix.
pub(crate) fn pattern_of_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if matches!(byte, b'*' | b'?' | b'[' | b']' | b'^' | b'-' | b'\\') {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}
