//! Encodes positions as scores. The map is halved repeatedly in both directions, and each step contributes
//! one bit that selects a half.
//!
//! ```text
//! score = longitude 25 · latitude 25 · … · longitude 0 · latitude 0        52 bits, the highest first
//! ```
//!
//! Each cell of the grid is a range of scores, so nearby members usually have similar scores.

/// The maximum longitude in degrees, east and west.
pub(super) const LONGITUDE_MAX: f64 = 180.0;
/// The maximum latitude in degrees, north and south: the edge of the square Web Mercator map.
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;
/// How often the map is halved in each direction for a score.
pub(super) const STEPS_MAX: u32 = 26;

/// A position on earth, in degrees.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// A cell of the grid that results from halving the map `steps` times. Column 0 is in the west, row 0 in the
/// south.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) column: u32,
    pub(super) row: u32,
    pub(super) steps: u32,
}

impl Cell {
    /// Returns the cell that contains a position. `latitude_max` is the northern and southern limit of the
    /// map. Positions on the easternmost and northernmost edges get cells of their own, after the last ones.
    pub(super) fn of(position: Position, steps: u32, latitude_max: f64) -> Cell {
        let cells_per_side = f64::from(1u32 << steps);
        let place = |degrees: f64, max: f64| ((degrees + max) / (max + max) * cells_per_side) as u32;
        Cell {
            column: place(position.longitude, LONGITUDE_MAX),
            row: place(position.latitude, latitude_max),
            steps,
        }
    }

    /// Interleaves the bits of the column and the row, starting with the column.
    pub(super) fn bits(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }

    /// Returns the west, east, south and north edges, in degrees.
    pub(super) fn edges(self) -> [f64; 4] {
        let cells_per_side = f64::from(1u32 << self.steps);
        let degrees = |place: f64, max: f64| place / cells_per_side * (max + max) - max;
        let column = f64::from(self.column);
        let row = f64::from(self.row);
        [
            degrees(column, LONGITUDE_MAX),
            degrees(column + 1.0, LONGITUDE_MAX),
            degrees(row, LATITUDE_MAX),
            degrees(row + 1.0, LATITUDE_MAX),
        ]
    }
}

/// The score of a position.
pub(super) fn score(position: Position) -> f64 {
    Cell::of(position, STEPS_MAX, LATITUDE_MAX).bits() as f64
}

/// Returns whether [`score`] can produce this score. Scores on the edges of the map have one more bit per
/// coordinate.
pub(super) fn is_position(score: f64) -> bool {
    const SCORE_MAX: f64 = (1u64 << (2 * STEPS_MAX + 2)) as f64;
    (0.0..SCORE_MAX).contains(&score)
}

/// Decodes a score to the centre of its cell in the finest grid. Every score decodes to some position.
pub(super) fn position(score: f64) -> Position {
    let bits = score as u64;
    let cell = Cell { column: gather(bits >> 1), row: gather(bits), steps: STEPS_MAX };
    let [west, east, south, north] = cell.edges();
    Position {
        longitude: ((west + east) / 2.0).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
        latitude: ((south + north) / 2.0).clamp(-LATITUDE_MAX, LATITUDE_MAX),
    }
}

/// Moves bit `n` to bit `2n`, leaving zeros in between.
fn spread(half: u32) -> u64 {
    (0..u32::BITS).fold(0, |all, bit| all | u64::from(half >> bit & 1) << (2 * bit))
}

/// Extracts every second bit, starting with the lowest. The inverse of `spread`.
fn gather(bits: u64) -> u32 {
    (0..u32::BITS).fold(0, |all, bit| all | u32::from(bits >> (2 * bit) & 1 == 1) << bit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn scores_are_those_of_redis() {
        let palermo = Position { longitude: 13.361389, latitude: 38.115556 };
        assert_eq!(score(palermo), 3479099956230698.0);
        assert_eq!(score(Position { longitude: 15.087269, latitude: 37.502669 }), 3479447370796909.0);
        let found = position(3479099956230698.0);
        assert_eq!((found.longitude, found.latitude), (13.361389338970184, 38.1155563954963));
    }

    proptest! {
        #[test]
        fn a_position_round_trips_within_its_cell(longitude in -180.0..180.0f64, latitude in -85.0..85.0f64) {
            let found = position(score(Position { longitude, latitude }));
            prop_assert!((found.longitude - longitude).abs() < 3e-6 && (found.latitude - latitude).abs() < 2e-6);
        }

        #[test]
        fn bits_are_spread_and_gathered(half: u32, other: u32) {
            let both = spread(half) << 1 | spread(other);
            prop_assert_eq!((gather(both >> 1), gather(both)), (half, other));
        }
    }
}
