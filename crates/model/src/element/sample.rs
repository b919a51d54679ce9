//! Independent random draws from a hash, set or sorted set that is stored with one entry per element.
//!
//! Each draw reads its own random *window* of name hashes. The elements in it fill a fixed number of slots, one
//! slot is chosen, and the draw is repeated if that slot is empty. An element's chance therefore does not
//! depend on the number of its neighbours, except in the few windows that have more elements than slots.

use super::members::{Member, Members, Shape};
use super::{Choice, Expanded};
use crate::context::{Context, damaged};
use crate::error::Stop;
use crate::packed::Packed;
use crate::value_type::ValueType;
use fastrand::Rng;
use std::collections::HashSet;
use std::ops::ControlFlow;

/// The number of distinct name hashes.
pub(super) const HASHES: u64 = 1 << 32;
/// The mean number of elements in a window.
const WINDOW_ELEMENTS: u64 = 4;
/// The minimum number of slots in a window. More slots make draws more even, and fail more often.
const SLOTS: usize = 6;
/// The most elements that are read from a window. It can have any number if their hashes collide.
const WINDOW_ELEMENTS_MAX: usize = 256;
/// A draw costs about as much as scanning this many elements.
const ELEMENTS_PER_DRAW: u64 = 8;
/// The factor by which a sample grows if too many of its hash fields have expired.
const GROWTH: usize = 4;

/// Elements among which a command makes its random choice.
pub(crate) struct Sample {
    pub(crate) elements: Packed,
    /// The number of elements in the collection. It is estimated if the sample has met expired hash fields.
    pub(crate) population: usize,
}

impl Context<'_, '_> {
    /// Returns at least `count` distinct random elements of a collection, or all if it has fewer or is stored in a
    /// single value. If too many of the drawn hash fields have expired, a larger sample is drawn.
    pub(crate) fn sample(&self, key: &[u8], value_type: ValueType, count: usize) -> Result<Sample, Stop> {
        let found = self.record(key)?;
        let all = found.as_ref().filter(|record| record.value_type == value_type);
        let all = all.and_then(|record| Expanded::read(&record.value, record.expires_at));
        let Some((all, shape)) = all.zip(Shape::of(value_type)) else {
            let elements = self.collection_of(key, found, value_type)?;
            return Ok(Sample {
                population: elements.len() / Shape::of(value_type).map_or(1, Shape::width),
                elements,
            });
        };

        let members = Members { key, shape, incarnation: all.incarnation };
        let stored = usize::try_from(all.count).unwrap_or(usize::MAX);
        let mut wanted = count.min(stored);
        loop {
            let mut drawn = self.draw(&members, wanted, all.count)?;
            self.retain_unexpired(&members, &all, &mut drawn)?;
            if drawn.len() >= count || wanted == stored {
                // Estimate the number of unexpired elements from their share of the draw.
                let population = stored.saturating_mul(drawn.len()).checked_div(wanted).unwrap_or(stored);
                return Ok(Sample { elements: shape.pack(drawn).into_packed(all.expires_at)?, population });
            }
            wanted = wanted.saturating_mul(GROWTH).min(stored);
        }
    }

    /// Returns `count` distinct random elements of the `total` that are stored, or all if there are fewer. A small
    /// share is drawn from random ranges of name hashes, and a larger one by scanning the whole collection.
    pub(super) fn draw(&self, members: &Members<'_>, count: usize, total: u64) -> Result<Vec<Member>, Stop> {
        // The command's own choice among the result must not use the same random numbers.
        let mut random = self.random().fork();
        if (count as u64).saturating_mul(ELEMENTS_PER_DRAW) < total
            && let Some(drawn) = self.draw_from_windows(members, count, total, random.fork())?
        {
            return Ok(drawn);
        }
        self.draw_from_all(members, count, total, random)
    }

    /// Draws `count` distinct random elements of the `total` that are stored, each from a random range (window) of name
    /// hashes. Returns `None` once a scan would have been cheaper, which happens if the hashes are very uneven.
    fn draw_from_windows(
        &self,
        members: &Members<'_>,
        count: usize,
        total: u64,
        mut random: Rng,
    ) -> Result<Option<Vec<Member>>, Stop> {
        let width = u32::try_from((HASHES * WINDOW_ELEMENTS).div_ceil(total)).unwrap_or(u32::MAX);
        let mut drawn = Vec::new();
        let mut names = HashSet::new();
        let mut bytes = 0;
        let mut cold_windows = 0;

        for tried in 0..usize::try_from(total / WINDOW_ELEMENTS).unwrap_or(usize::MAX) {
            // Continue after a cache miss until the windows to be fetched will probably complete the draw.
            let windows_per_element = 2.max((tried - cold_windows) / (drawn.len() + 1));
            if drawn.len() == count || cold_windows > (count - drawn.len()) * windows_per_element {
                break;
            }

            // After a cache miss the command is evaluated again. With a generator for each window, it then asks for the
            // same windows, which have been fetched meanwhile.
            match self.draw_from_window(members, width, random.fork()) {
                Ok(Some((name, value))) if names.insert(name.clone()) => {
                    bytes += size_of::<Member>() + name.len() + value.len();
                    self.check_read(bytes as u64)?;
                    drawn.push((name, value));
                }
                Ok(_) => {}
                Err(Stop::WouldRead) => cold_windows += 1,
                Err(stop) => return Err(stop),
            }
        }

        if cold_windows > 0 { Err(Stop::WouldRead) } else { Ok((drawn.len() == count).then_some(drawn)) }
    }

    /// Makes one attempt to draw an element: picks a random range of `width` name hashes, and a random one of `SLOTS`
    /// places in it. Returns `None` if the range has too few elements to fill that place. Among more than `SLOTS`
    /// elements, it chooses uniformly.
    fn draw_from_window(
        &self,
        members: &Members<'_>,
        width: u32,
        mut random: Rng,
    ) -> Result<Option<Member>, Stop> {
        // Even an empty window counts against the command's budget.
        self.count_work(0)?;
        let from = random.u32(..);
        let (to, wraps) = from.overflowing_add(width);
        let whole = members.by_name().limit(WINDOW_ELEMENTS_MAX);
        let above = whole.clone().from(&from.to_be_bytes());
        let ranges = if wraps {
            [Some(above), Some(whole.before(&to.to_be_bytes()))]
        } else {
            [Some(above.before(&to.to_be_bytes())), None]
        };

        let slot = random.usize(..SLOTS);
        let mut seen = 0;
        let mut chosen = None;
        let mut outcome = Ok(());
        // Read the second range even after a cache miss in the first, so that both are fetched from the disk together.
        for range in ranges.iter().flatten() {
            outcome = outcome.and(self.elements(range, &mut |rest, stored| {
                // Beyond `SLOTS` elements, this is reservoir sampling.
                if seen == slot || seen >= SLOTS && random.usize(..=seen) == 0 {
                    chosen = Some(members.read(range, rest, stored));
                }
                seen += 1;
                ControlFlow::Continue(())
            }));
        }

        outcome?;
        chosen.map(|member| member.ok_or_else(|| damaged(members.key, "is damaged"))).transpose()
    }

    /// Draws `count` distinct random elements of the `all` that are stored, by scanning the whole collection. Only the
    /// chosen ones are kept in memory.
    fn draw_from_all(
        &self,
        members: &Members<'_>,
        count: usize,
        all: u64,
        random: Rng,
    ) -> Result<Vec<Member>, Stop> {
        let all = usize::try_from(all).unwrap_or(usize::MAX);
        self.expect_work(all)?;

        let mut choice = Choice::new(random, count, all);
        let mut drawn = Vec::new();
        self.visit_members(
            members,
            &members.by_name(),
            |_| choice.takes_next(),
            size_of::<Member>(),
            &mut |name, value| drawn.push((name.to_vec(), value.to_vec())),
        )?;
        Ok(drawn)
    }
}
