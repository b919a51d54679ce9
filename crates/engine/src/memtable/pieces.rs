//! The sorted entries of a memtable, as a tree with three levels: groups, pieces (short sorted runs) and
//! entries. An insertion moves only the entries of one piece.

use super::entries::{Entries, Entry};
use super::piece::{Piece, SortedEntry};
use super::sort::internal_order;
use crate::invariant::Invariant;

/// The number of entries above which a piece (a short sorted run) is split. Tests use small pieces.
const PIECE_ENTRIES_MAX: usize = if cfg!(test) { 8 } else { 128 };
/// The number of pieces (short sorted runs) above which a group of them is split.
const GROUP_PIECES_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// The sorted entries of a memtable, as ordered groups of short sorted runs. No group is empty.
#[derive(Default)]
pub(super) struct Pieces(Vec<Group>);

/// A group of consecutive pieces (short sorted runs). No piece is empty.
struct Group {
    /// The first entry of each sorted run in the group.
    firsts: Piece,
    pieces: Vec<Piece>,
}

/// A position between two entries, or at either end.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SortedPosition {
    group: usize,
    piece: usize,
    offset: usize,
}

impl Group {
    fn of(entries: &Entries, pieces: Vec<Piece>) -> Group {
        Group { firsts: Piece::of(entries, pieces.iter().filter_map(Piece::first)), pieces }
    }

    /// Returns the index of the last sorted run whose first entry satisfies `is_before`, or 0 if there is
    /// none.
    fn piece(&self, entries: &Entries, key: &[u8], is_before: impl Fn(&Entry) -> bool) -> usize {
        self.firsts.place(entries, key, is_before).saturating_sub(1)
    }

    /// Inserts the entry `new`, which has this `index` in `entries`, into the group's sorted run where it belongs.
    /// Splits that run if it becomes too long.
    fn insert(&mut self, entries: &Entries, index: u32, new: &Entry) {
        let piece_index = self.piece(entries, new.key(), |other| other.internal_order(new).is_lt());
        let Some(piece) = self.pieces.get_mut(piece_index) else { return };

        let offset = piece.insert(entries, index, new);
        // `firsts` lists the first entry of each run. Only the group's first run can get a new first entry, because
        // any other run is chosen only for entries that sort after its first.
        if offset == 0 {
            self.firsts.remove_first();
            self.firsts.insert(entries, index, new);
        }

        if piece.placed().len() > PIECE_ENTRIES_MAX {
            // For an append, split at the end, so that sequential writes leave full sorted runs.
            let split_offset = if offset == PIECE_ENTRIES_MAX { offset } else { PIECE_ENTRIES_MAX / 2 };
            let tail = piece.split_off(entries, split_offset);
            if let Some(first) = tail.first()
                && let Some(entry) = entries.get(first)
            {
                self.firsts.insert(entries, first, entry);
            }
            self.pieces.insert(piece_index + 1, tail);
        }
    }
}

/// Divides sorted entry indexes into pieces.
pub(super) fn into_pieces(entries: &Entries, sorted: impl Iterator<Item = u32>) -> Vec<Piece> {
    let mut sorted = sorted.peekable();
    let mut pieces = Vec::new();
    while sorted.peek().is_some() {
        // Fill each piece to three quarters, to leave room for insertions.
        pieces.push(Piece::of(entries, sorted.by_ref().take(PIECE_ENTRIES_MAX * 3 / 4)));
    }
    pieces
}

/// Divides consecutive pieces (short sorted runs) into as few groups as `GROUP_PIECES_MAX` allows.
fn into_groups(entries: &Entries, pieces: Vec<Piece>) -> Vec<Group> {
    // Groups of equal size keep repeated splices from leaving many small ones behind.
    let group_count = pieces.len().div_ceil(GROUP_PIECES_MAX).max(1);
    let group_pieces = pieces.len().div_ceil(group_count);

    let mut pieces = pieces.into_iter().peekable();
    let mut groups = Vec::new();
    while pieces.peek().is_some() {
        groups.push(Group::of(entries, pieces.by_ref().take(group_pieces).collect()));
    }
    groups
}

impl Pieces {
    /// Builds a memtable's sorted order from entry indexes that are already sorted.
    fn of(entries: &Entries, sorted: impl Iterator<Item = u32>) -> Pieces {
        Pieces(into_groups(entries, into_pieces(entries, sorted)))
    }

    /// Returns how many of the new entries in `sorted` fall into the same gap between existing entries as the first one.
    pub(super) fn adjacent(&self, entries: &Entries, sorted: &[u32]) -> usize {
        let Some(first) = sorted.first() else { return 0 };
        let mut place = self.place_of(entries, *first);

        match self.ahead(&mut place, 1) {
            [next] => sorted.partition_point(|index| internal_order(entries, *index, next.index).is_lt()),
            _ => sorted.len(),
        }
    }

    /// Inserts pieces whose entries all fall into one gap between existing entries. Only the first entry of each is read.
    pub(super) fn splice(&mut self, entries: &Entries, mut new: Vec<Piece>) {
        let Some(first) = new.first().and_then(Piece::first) else { return };
        let place = self.place_of(entries, first);
        let Some(group) = self.0.get_mut(place.group) else {
            // The order is still empty.
            self.0 = into_groups(entries, new);
            return;
        };

        // Split the piece that contains the gap, and put the new pieces between its halves, of which one may be empty.
        let mut pieces = std::mem::take(&mut group.pieces);
        let divided = pieces.get_mut(place.piece).expect("a position lies in a piece");
        new.push(divided.split_off(entries, place.offset));
        pieces.splice(place.piece + 1..place.piece + 1, new);
        pieces.retain(|piece| piece.first().is_some());

        // Rebuilding the group updates its index of first entries, and divides it if it has become too large.
        self.0.splice(place.group..=place.group, into_groups(entries, pieces));
    }

    /// Returns the position at which an entry belongs.
    fn place_of(&self, entries: &Entries, index: u32) -> SortedPosition {
        let new = entries.get(index).expect("only stored entries are sorted");
        self.place(entries, new.key(), |other| other.internal_order(new).is_lt())
    }

    fn all(&self) -> impl Iterator<Item = u32> {
        self.0.iter().flat_map(|group| &group.pieces).flat_map(Piece::placed).map(|placed| placed.index)
    }

    /// Returns a copy of this sorted order, merged with the entry indexes in `others`, which must be sorted.
    pub(super) fn merged_with(&self, entries: &Entries, others: &[u32]) -> Pieces {
        let mut ours = self.all().peekable();
        let mut others = others.iter().copied().peekable();
        let merged = std::iter::from_fn(|| match (ours.peek(), others.peek()) {
            (Some(&one), Some(&other)) if internal_order(entries, one, other).is_gt() => others.next(),
            (Some(_), _) => ours.next(),
            (None, _) => others.next(),
        });
        Pieces::of(entries, merged)
    }

    /// Inserts the entry with this index into the memtable's sorted order. Splits its group of sorted runs if that
    /// becomes too large.
    pub(super) fn insert(&mut self, entries: &Entries, index: u32) {
        let Some(new) = entries.get(index) else { return };
        let group_index = self.group(entries, |other| other.internal_order(new).is_lt());
        let Some(group) = self.0.get_mut(group_index) else {
            // This is the first entry.
            let piece = Piece::of(entries, std::iter::once(index));
            self.0.push(Group::of(entries, vec![piece]));
            return;
        };

        group.insert(entries, index, new);
        if group.pieces.len() > GROUP_PIECES_MAX {
            let tail = group.pieces.split_off(GROUP_PIECES_MAX / 2);
            *group = Group::of(entries, std::mem::take(&mut group.pieces));
            self.0.insert(group_index + 1, Group::of(entries, tail));
        }
    }

    /// Returns the index of the last group of sorted runs whose first entry satisfies `is_before`, or 0 if
    /// there is none.
    fn group(&self, entries: &Entries, is_before: impl Fn(&Entry) -> bool) -> usize {
        let first = |group: &Group| group.firsts.first().and_then(|first| entries.get(first));
        self.0.partition_point(|group| first(group).is_some_and(&is_before)).saturating_sub(1)
    }

    fn piece(&self, place: SortedPosition) -> &[SortedEntry] {
        let piece = self.0.get(place.group).and_then(|group| group.pieces.get(place.piece));
        piece.map_or(&[], Piece::placed)
    }

    /// Returns the position after the entries for which `is_before` holds. It must hold for all keys below
    /// `key`, and for none above.
    pub(super) fn place(
        &self,
        entries: &Entries,
        key: &[u8],
        is_before: impl Fn(&Entry) -> bool,
    ) -> SortedPosition {
        let group_index = self.group(entries, &is_before);
        let Some(group) = self.0.get(group_index) else { return SortedPosition::default() };

        let piece = group.piece(entries, key, &is_before);
        let offset = group.pieces.get(piece).map_or(0, |piece| piece.place(entries, key, is_before));
        SortedPosition { group: group_index, piece, offset }
    }

    /// Returns the position after all entries.
    pub(super) fn end(&self) -> SortedPosition {
        self.end_of(self.0.len().saturating_sub(1))
    }

    fn end_of(&self, group: usize) -> SortedPosition {
        let piece = self.0.get(group).map_or(0, |group| group.pieces.len().saturating_sub(1));
        let place = SortedPosition { group, piece, offset: 0 };
        SortedPosition { offset: self.piece(place).len(), ..place }
    }

    /// Returns up to `limit` entries after `place` and advances it past them. The result is empty only at the
    /// end. It never spans two pieces (the short sorted runs that make up a group), so it may be shorter than `limit`.
    pub(super) fn ahead(&self, place: &mut SortedPosition, limit: usize) -> &[SortedEntry] {
        if place.offset == self.piece(*place).len() {
            let is_last_piece =
                self.0.get(place.group).is_some_and(|group| place.piece + 1 >= group.pieces.len());
            *place = if is_last_piece {
                SortedPosition { group: place.group + 1, piece: 0, offset: 0 }
            } else {
                SortedPosition { piece: place.piece + 1, offset: 0, ..*place }
            };
        }

        let remaining = self.piece(*place).get(place.offset..).expect_or_default();
        let taken = remaining.get(..limit).unwrap_or(remaining);
        place.offset += taken.len();
        taken
    }

    /// Returns up to `limit` entries before `place`, in ascending order, and moves it back past them. The result is
    /// empty only at the start. It never spans two pieces (the short sorted runs that make up a group).
    pub(super) fn back(&self, place: &mut SortedPosition, limit: usize) -> &[SortedEntry] {
        if place.offset == 0 && place.piece > 0 {
            let before = SortedPosition { piece: place.piece - 1, ..*place };
            *place = SortedPosition { offset: self.piece(before).len(), ..before };
        } else if place.offset == 0 && place.group > 0 {
            *place = self.end_of(place.group - 1);
        }

        let before = self.piece(*place).get(..place.offset).expect_or_default();
        let taken = before.get(before.len().saturating_sub(limit)..).expect_or_default();
        place.offset -= taken.len();
        taken
    }
}
