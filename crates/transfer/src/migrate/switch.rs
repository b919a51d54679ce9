//! Verifies the target, pauses the source, and releases the target for clients.

use super::follower::Follower;
use crate::clock;
use crate::data::batch::Batch;
use crate::data::record::{Item, Namespace};
use crate::data::split::split_by_size;
use crate::error::{Context as _, Error, Result};
use crate::remote::client::Info;
use crate::remote::compare::Comparer;
use crate::remote::fetch::Fetcher;
use crate::remote::sizes::{IN_FLIGHT_BYTES_MAX, estimate_sizes};
use crate::reply::Reply;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

const SAMPLE_KEYS: u64 = 10_000;
const SAMPLE_PAGE: u64 = 100;
/// Larger keys are not sampled, because reading one would lengthen the pause.
const SAMPLE_VALUE_BYTES_MAX: u64 = 128 << 10;
const COMPARE_FOR: Duration = Duration::from_millis(700);

/// Writes are paused once catching up takes at most this long.
const LAG_MAX: Duration = Duration::from_millis(500);
const CATCH_UP_WITHIN: Duration = Duration::from_secs(120);

type Sample = Vec<(Namespace, Vec<Vec<u8>>)>;

/// The reason why a switch did not happen.
pub(super) enum Failure {
    /// The migration continues, and the switch can be tried again.
    Declined(Error),
    /// The stream could not be applied, or the target could not be released.
    Fatal(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Declined(error)
    }
}

fn decline<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err(Error::Failed(why.into()).into())
}

/// Returns the report for the operator. `is_wanted` returns whether the operator is still waiting for it.
pub(super) fn switch(
    follower: &mut Follower<'_>,
    pause: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> Result<String, Failure> {
    let mut source = Fetcher::connect(follower.link.source)?;
    // `INFO` gives the offset and the numbers of keys at one moment, so counting needs no pause.
    let info = catch_up(follower, &mut source, clock::now() + CATCH_UP_WITHIN)?;
    follower.confirm_and_save().map_err(Failure::Fatal)?;
    let keys = compare_counts(follower, &info)?;
    let sample = draw_sample(&mut source, &info, keys)?;
    let comparer = Comparer::connect(&follower.target.loader.client.endpoint, source.has_exact_times)?;
    follower.target.check_still_held()?;
    let deadline = clock::now() + CATCH_UP_WITHIN;
    loop {
        let began = clock::now();
        catch_up(follower, &mut source, deadline)?;
        if began.elapsed() <= LAG_MAX {
            break;
        }
    }
    if !is_wanted() {
        return decline("the request was cancelled");
    }
    let paused = clock::now();
    source
        .client
        .ask(&[b"CLIENT", b"PAUSE", pause.as_millis().to_string().as_bytes(), b"WRITE"])
        .context("cannot pause the source")?;
    let compared =
        verify_paused(follower, &mut source, comparer, &sample, paused + pause).inspect_err(|_| {
            // If this fails too, the pause ends by itself.
            let _ = source.client.ask(&[b"CLIENT", b"UNPAUSE"]);
        })?;
    follower.target.state.switched =
        Some((follower.position.offset, follower.position.namespace.to_string()));
    follower.target.save().and_then(|()| follower.target.release()).map_err(Failure::Fatal)?;
    Ok(format!(
        "both sides have {keys} keys, and {compared} sampled keys are equal\nswitched after a pause of {} ms: point the clients to {} now\nthe source accepts writes again in {} s; they will not be copied",
        paused.elapsed().as_millis(),
        follower.target.loader.client.endpoint.address,
        pause.saturating_sub(paused.elapsed()).as_secs()
    ))
}

/// Applies the stream exactly up to the source's current offset, and returns the source's state there.
fn catch_up(follower: &mut Follower<'_>, source: &mut Fetcher, deadline: Instant) -> Result<Info, Failure> {
    let info = source.client.info("default")?;
    let offset =
        info.get("master_repl_offset").parse::<u64>().context("the source reports no replication offset")?;
    if info.get("role") != "master" || offset < follower.position.offset {
        return decline("the source has restarted or is no longer a primary");
    }
    loop {
        if follower.link.has_ended.load(SeqCst) {
            return decline("the replication link was lost; try again after the new copy");
        }
        if clock::now() > deadline {
            return decline("the target has not caught up in time; try again when the lag is small");
        }
        if follower.position.offset == offset {
            return Ok(info);
        }
        follower.advance(offset).map_err(Failure::Fatal)?;
    }
}

/// Returns the number of keys. Both sides count the expired keys that the source has not deleted yet.
fn compare_counts(follower: &mut Follower<'_>, info: &Info) -> Result<u64, Failure> {
    let (sizes, state) = (info.databases(), &follower.target.state);
    for namespace in sizes.keys().chain(&state.claimed).collect::<BTreeSet<_>>() {
        let found = follower.target.loader.client.call(namespace, &[b"DBSIZE"])?.number().unwrap_or(0);
        let own_keys = u64::from(state.home.as_ref() == Some(namespace))
            + u64::from(state.copy.bookmark.namespaces.contains(namespace));
        let (found, expected) = (found.saturating_sub(own_keys), sizes.get(namespace).copied().unwrap_or(0));
        if found != expected {
            return decline(format!(
                "database {namespace} has {expected} keys at the source, but {found} at the target"
            ));
        }
    }
    Ok(sizes.values().sum())
}

fn draw_sample(source: &mut Fetcher, info: &Info, total: u64) -> Result<Sample> {
    let (mut sample, mut draws) = (Sample::new(), Batch::default());
    (0..SAMPLE_PAGE).for_each(|_| draws.push(&[b"RANDOMKEY"]));
    for (namespace, size) in info.databases() {
        let mut seen = BTreeSet::new();
        for _ in 0..size.saturating_mul(SAMPLE_KEYS / SAMPLE_PAGE).div_ceil(total.max(1)).min(size) {
            let drawn = source.client.retry(&namespace, |connection| connection.pipeline(&draws))?;
            let keys: Vec<&[u8]> =
                drawn.iter().map(Reply::bytes).filter(|key| seen.insert(key.to_vec())).collect();
            let sizes = estimate_sizes(&mut source.client, &namespace, &keys)?;
            let small =
                keys.into_iter().zip(sizes).filter(|(_, bytes)| (1..=SAMPLE_VALUE_BYTES_MAX).contains(bytes));
            for page in split_by_size(small.collect(), |(_, bytes)| *bytes, IN_FLIGHT_BYTES_MAX) {
                sample.push((
                    namespace.as_str().into(),
                    page.into_iter().map(|(key, _)| key.to_vec()).collect(),
                ));
            }
        }
    }
    // The time may not suffice for all pages, and no database should always be last.
    fastrand::shuffle(&mut sample);
    Ok(sample)
}

fn verify_paused(
    follower: &mut Follower<'_>,
    source: &mut Fetcher,
    mut comparer: Comparer,
    sample: &Sample,
    deadline: Instant,
) -> Result<u64, Failure> {
    catch_up(follower, source, deadline)?;
    let (applied, began) = (follower.applied(), clock::now());
    for (namespace, keys) in sample {
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        source.fetch(namespace, &keys, &mut |_, item| {
            if let Item::Record(record) = item { comparer.push(record) } else { Ok(()) }
        })?;
        comparer.flush()?;
        if began.elapsed() > COMPARE_FOR {
            break;
        }
    }
    catch_up(follower, source, deadline)?;
    if follower.applied() != applied {
        return decline("the source has accepted writes during the pause");
    }
    let compared = comparer.finish()?;
    follower.confirm_and_save().map_err(Failure::Fatal)?;
    Ok(compared)
}
