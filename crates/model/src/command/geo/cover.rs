//! Computes the score ranges of the few grid cells that cover an area. Only these ranges are read from a
//! large set.

use super::area::Area;
use super::grid::{Cell, LATITUDE_MAX, LONGITUDE_MAX, STEPS_MAX};
use std::ops::{Range, RangeInclusive};

/// The maximum number of cells in each direction. The finest grid that needs no more is used.
const LINES_MAX: i64 = 4;

/// The margin added on each side, in degrees, so that rounding cannot exclude a member.
const MARGIN_DEGREES: f64 = 1e-5;

/// The scores of positions on the easternmost and northernmost edges of the map, which sort after those of
/// all geohash cells.
const EDGES: Range<u64> = 1 << (2 * STEPS_MAX)..1 << (2 * STEPS_MAX + 2);

/// Returns sorted, disjoint score ranges that contain all members in the area: those of the cells that cover it, in the
/// finest geohash grid in which at most `LINES_MAX` columns and rows do. Positions exactly on the map's eastern or
/// northern edge belong to no cell, so their scores (`EDGES`) are always included.
pub(super) fn scores(area: &Area) -> Vec<Range<u64>> {
    let (east, north) = area.degrees_max();
    let columns_and_rows = |steps: u32| {
        let last = (1 << steps) - 1;
        let columns = grid_lines(area.centre.longitude, east, LONGITUDE_MAX, steps);
        let rows = grid_lines(area.centre.latitude, north, LATITUDE_MAX, steps);
        // The columns of the geohash grid wrap around the earth, so take each at most once.
        let columns = *columns.start()..=(*columns.end()).min(columns.start() + last);
        (columns, (*rows.start()).max(0)..=(*rows.end()).min(last))
    };

    let are_few = |lines: &RangeInclusive<i64>| lines.end() - lines.start() < LINES_MAX;
    let fits = |steps: &u32| {
        let (columns, rows) = columns_and_rows(*steps);
        are_few(&columns) && are_few(&rows)
    };
    // `steps` is how often the map is halved in each direction.
    let steps = (1..=STEPS_MAX).rfind(fits).unwrap_or(1);
    let (columns, rows) = columns_and_rows(steps);
    // The bits of a cell are the leading bits of all scores in it.
    let shift = 2 * (STEPS_MAX - steps);

    let cell =
        |column: i64, row: i64| Cell { column: column.rem_euclid(1 << steps) as u32, row: row as u32, steps };
    let mut cells: Vec<u64> =
        columns.flat_map(|column| rows.clone().map(move |row| cell(column, row).bits())).collect();
    cells.sort_unstable();

    // Cells whose scores are consecutive are merged into one range.
    let mut ranges = Vec::<Range<u64>>::new();
    for range in cells.into_iter().map(|bits| bits << shift..(bits + 1) << shift).chain([EDGES]) {
        match ranges.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => ranges.push(range),
        }
    }
    ranges
}

/// Returns the geohash grid's columns or rows within `radius` degrees of a coordinate, as if the map
/// continued beyond its edges at `max` degrees.
fn grid_lines(degrees: f64, radius: f64, max: f64, steps: u32) -> RangeInclusive<i64> {
    let place = |degrees: f64| ((degrees + max) / (max + max) * f64::from(1u32 << steps)).floor() as i64;
    place(degrees - radius - MARGIN_DEGREES)..=place(degrees + radius + MARGIN_DEGREES)
}

#[cfg(test)]
mod tests {
    use super::super::area::Shape;
    use super::super::grid::{Position, position, score};
    use super::*;

    #[test]
    fn the_cover_includes_every_member_even_at_the_edges_of_the_map() {
        let (mut dice, mut inside) = (fastrand::Rng::with_seed(4), 0);
        for _ in 0..3_000 {
            let mut degrees = |max: f64| match dice.u8(..4) {
                0 => max * (1.0 - dice.f64().powi(9)).copysign(dice.f64() - 0.5),
                _ => max * (2.0 * dice.f64() - 1.0),
            };
            let centre = Position { longitude: degrees(LONGITUDE_MAX), latitude: degrees(LATITUDE_MAX) };
            let metres = 10f64.powf(dice.f64() * 8.5 - 1.0);
            let shape = match dice.u8(..3) {
                0 => Shape::Circle(metres),
                _ => Shape::Box(2.0 * metres, 2.0 * metres * dice.f64()),
            };
            let area = Area { centre, shape };
            let ranges = scores(&area);
            assert!(ranges.len() <= 17 && ranges.windows(2).all(|pair| pair[0].end < pair[1].start));
            for _ in 0..200 {
                let mut apart =
                    |times: f64| (2.0 * dice.f64() - 1.0) * (times * metres / 111_000.0).min(180.0);
                let east = centre.longitude + apart(2.0 / centre.latitude.to_radians().cos());
                let latitude = (centre.latitude + apart(1.2)).clamp(-LATITUDE_MAX, LATITUDE_MAX);
                let longitude = if dice.u8(..20) == 0 { 180.0 } else { (east + 540.0) % 360.0 - 180.0 };
                let score = score(Position { longitude, latitude });
                if area.distance_inside(position(score)).is_some() {
                    inside += 1;
                    assert!(ranges.iter().any(|range| range.contains(&(score as u64))), "{area:?}, {score}");
                }
            }
        }
        assert!(inside > 100_000, "{inside}");
    }

    #[test]
    fn empty_and_infinite_areas_are_covered_by_cells() {
        let around =
            |shape| scores(&Area { centre: Position { longitude: 180.0, latitude: LATITUDE_MAX }, shape });
        for shape in [Shape::Circle(f64::INFINITY), Shape::Box(f64::INFINITY, 1e300)] {
            assert_eq!(around(shape), std::slice::from_ref(&(0..EDGES.end)));
        }
        assert!(around(Shape::Circle(0.0)).iter().rev().skip(1).all(|range| range.end - range.start < 99));
    }
}
