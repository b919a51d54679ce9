//! Copies a namespace from one running server to another.

use crate::data::record::{Item, Namespace, Record, describe_key};
use crate::error::{Error, Result, fail};
use crate::remote::connection::Endpoint;
use crate::remote::loader::Loader;
use crate::remote::scan::Scanner;
use crate::report::{Counts, Observer, Progress};

/// Copies the keys of namespace `from` into the existing namespace `into`, and replaces keys of the same name.
/// Each key is written atomically, so the copy can be repeated after a failure.
///
/// # Errors
/// Fails if a server stays unavailable, or with [`Error::Refused`] if the target cannot store a key.
pub fn copy_namespace(
    source: &Endpoint,
    from: &str,
    target: &Endpoint,
    into: &str,
    observer: &dyn Observer,
) -> Result<Counts> {
    let (mut scanner, mut loader) = (Scanner::open(source, Some(from), b"")?, Loader::connect(target)?);
    loader.client.call(into, &[b"PING"])?;
    let (into, mut counts, mut progress) =
        (Namespace::from(into), Counts::default(), Progress::new("copying", scanner.total));
    loop {
        let has_more = scanner.next_page(&mut |item| {
            counts.read += 1;
            progress.advance(item.bytes(), observer);
            match item {
                Item::Record(record) => loader.put(Record { namespace: into.clone(), ..record })?,
                Item::Unsupported { kind, key, .. } => {
                    fail!("the {} has the unsupported {kind}", describe_key(from, &key))
                }
                _ => counts.expired += 1,
            }
            Ok(())
        })?;
        if !has_more {
            loader.flush()?;
        }
        if let Some(first) = loader.outcome.drain_into(&mut counts).first() {
            return Err(Error::Refused(format!("the copy is incomplete: the target refused the {first}")));
        }
        if !has_more {
            return Ok(counts);
        }
    }
}
