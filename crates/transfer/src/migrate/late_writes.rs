//! Saves the writes that the source accepts after the switch. They are not applied, because clients may have
//! changed the same keys at the target.

use super::control::Control;
use super::link::Link;
use crate::clock::{self, Interval};
use crate::data::batch::Batch;
use crate::data::record::Namespace;
use crate::data::translate::interpret;
use crate::error::{Context as _, Result};
use crate::state::open_at;
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// Runs until the link ends, and returns the number of late writes other than deletions.
pub(super) fn record(
    link: &Link<'_>,
    control: &Control,
    path: &Path,
    mut offset: u64,
    mut namespace: Namespace,
) -> Result<u64> {
    // The spool keeps everything since the switch, so each run writes the whole file.
    let (mut file, mut interval) = (open_at(path, 0)?, Interval::of_seconds(1));
    let (mut writes, mut deletions, mut reported) = (0u64, 0u64, 0);
    loop {
        let (has_ended, before, mut batch) = (link.has_ended.load(SeqCst), offset, Batch::default());
        link.spool.read(before, u64::MAX, &mut |words, after| {
            offset = after;
            if interpret(&mut namespace, words.clone()).is_some() {
                // The source also sends these commands when keys and fields expire.
                let is_deletion = matches!(words[0].as_slice(), b"DEL" | b"UNLINK" | b"HDEL");
                *(if is_deletion { &mut deletions } else { &mut writes }) += 1;
                batch.push(&[b"SELECT", namespace.as_bytes()]);
                batch.push_words(&words);
            }
            Ok(())
        })?;
        file.write_all(&batch.bytes).context(path.display())?;
        let is_done = has_ended && offset == before;
        if is_done || writes > reported && interval.is_due() {
            reported = writes;
            link.observer.note(&format!(
                "{writes} late writes and {deletions} deletions or expirations at the source; see {}",
                path.display()
            ));
        }
        if is_done {
            return Ok(file.sync_all().map(|()| writes)?);
        }
        if let Some(request) = control.poll() {
            request.reply(true, "the migration has already switched");
        }
        if offset == before {
            clock::pause(Duration::from_millis(50));
        }
    }
}
