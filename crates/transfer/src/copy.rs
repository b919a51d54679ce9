//! Copies a namespace from one running server to another.

use crate::data::record::{Index, Item, Namespace, Record, describe_index, describe_unsupported};
use crate::error::{Error, Result, fail};
use crate::remote::bookmark::{Bookmark, describe_loss};
use crate::remote::connection::{Endpoint, refusable};
use crate::remote::indexes::put_index;
use crate::remote::load_large::discard;
use crate::remote::loader::Loader;
use crate::remote::scan::{ScanOptions, Scanner};
use crate::report::{Counts, Observer, Progress};

/// Copies the keys and search indexes of namespace `from` into the existing namespace `into`, and replaces those of the
/// same name. Each key is written atomically, so the copy can be repeated after a failure.
///
/// # Errors
/// Fails if a server stays unavailable, or with [`Error::Refused`] if the target cannot store a key or an index.
pub fn copy_namespace(
    source: &Endpoint,
    from: &str,
    target: &Endpoint,
    into: &str,
    observer: &dyn Observer,
) -> Result<Counts> {
    let options = ScanOptions { only: Some(from), ..ScanOptions::default() };
    let mut scanner = Scanner::open(source, &options)?;
    let mut loader = Loader::connect(target)?;

    // The bookmark is a key at the target whose loss shows that the namespace was emptied meanwhile.
    // A copy keeps no state, so the name is fixed: the next copy then deletes the key of one that was killed.
    let mut bookmark = Bookmark::with_id(0);
    bookmark.expires = true;
    bookmark.may_be_evicted = true;
    bookmark.place(&mut loader.client, into)?;

    let result = copy_keys(&mut scanner, &mut loader, into, observer).and_then(|(counts, indexes)| {
        if let Some(emptied_namespace) = bookmark.advance(&mut loader.client)? {
            fail!("{}", describe_loss(&emptied_namespace));
        }
        bookmark.remove(&mut loader.client)?;

        // The indexes come last, so that the keys can be had even if the target refuses one.
        for index in indexes {
            if let Err(why) = refusable(put_index(&mut loader.client, &index))? {
                let index = describe_index(into, &index.name);
                return Err(Error::Refused(format!("all keys were copied, but not the {index}: {why}")));
            }
        }
        Ok(counts)
    });

    // A failed copy must not leave its bookmark at the target.
    result.inspect_err(|_| discard(target, into, &bookmark.key()))
}

/// Writes all keys of the scan to namespace `into`, and fails if one cannot be read or stored. A key that has disappeared
/// since the scan listed it counts as expired. Also returns the indexes for that namespace.
fn copy_keys(
    scanner: &mut Scanner,
    loader: &mut Loader,
    into: &str,
    observer: &dyn Observer,
) -> Result<(Counts, Vec<Index>)> {
    let into = Namespace::from(into);
    let mut indexes = Vec::new();
    let mut counts = Counts::default();
    let mut progress = Progress::new("copying", scanner.total);
    loop {
        let has_more = scanner.next_page(&mut |item| {
            if let Item::Index(index) = item {
                indexes.push(Index { namespace: into.clone(), ..index });
                return Ok(());
            }

            counts.read += 1;
            progress.advance(item.bytes(), observer);
            match item {
                Item::Record(record) => loader.put(Record { namespace: into.clone(), ..record })?,
                Item::Unsupported { namespace, kind, key } => {
                    fail!(
                        "the {} has the unsupported {kind}",
                        describe_unsupported(&namespace, key.as_deref())
                    )
                }
                Item::Invalid(why) => fail!("{why}"),
                _ => counts.expired += 1,
            }
            Ok(())
        })?;

        if !has_more {
            loader.flush()?;
        }
        let rejections = loader.outcome.drain_into(&mut counts);
        if let Some(first) = rejections.first() {
            return Err(Error::Refused(format!("the copy is incomplete: the target refused the {first}")));
        }
        if !has_more {
            return Ok((counts, indexes));
        }
    }
}
