//! The order in which Redis finds the members of an area: cell by cell, starting with the centre cell.
//! Unsorted replies use this order, and `COUNT n ANY` returns the first members in it.

use super::area::Area;
use super::grid::{Cell, LATITUDE_MAX, STEPS_MAX};

/// Half the length of the equator on the map, in metres.
const MAP_METRES: f64 = 20_037_726.37;

/// The offsets of the centre cell and its neighbours in search order, as columns to the east and rows to the
/// north.
const AROUND: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The grid cells that cover an area.
pub(super) struct CoveringCells([Cell; 9]);

impl CoveringCells {
    /// Returns the nine cells that Redis searches for an area. If those of the estimated size do not cover it, cells of
    /// twice the width and height are used.
    pub(super) fn around(area: &Area) -> CoveringCells {
        let steps = steps(area.reach(), area.centre.latitude);
        let cells = CoveringCells::with(area, steps);
        if steps > 1 && !cells.extend_beyond(area) { CoveringCells::with(area, steps - 1) } else { cells }
    }

    /// Returns the cell of the area's centre and its eight neighbours, in the grid that halves the map `steps` times.
    /// They are in the order in which Redis searches them.
    fn with(area: &Area, steps: u32) -> CoveringCells {
        let middle = Cell::of(area.centre, steps, LATITUDE_MAX);
        let last = (1 << steps) - 1;
        // The map wraps around: the first cell follows the last one. An unshifted index is not masked, because that of
        // a position on the map's eastern or northern edge is beyond `last`.
        let shifted =
            |place: u32, by: i32| if by == 0 { place } else { place.wrapping_add_signed(by) & last };
        CoveringCells(AROUND.map(|(east, north)| Cell {
            column: shifted(middle.column, east),
            row: shifted(middle.row, north),
            steps,
        }))
    }

    /// Returns whether the cells north, south, east and west of the centre cell extend beyond the area.
    fn extend_beyond(&self, area: &Area) -> bool {
        let [_, north, south, east, west, ..] = self.0.map(Cell::edges);
        let [area_west, area_east, area_south, area_north] = area.edges();
        let [.., north_edge] = north;
        let [_, _, south_edge, _] = south;
        let [_, east_edge, ..] = east;
        let [west_edge, ..] = west;
        north_edge >= area_north
            && south_edge <= area_south
            && east_edge >= area_east
            && west_edge <= area_west
    }

    /// Returns the index, in Redis' search order, of the geohash cell that contains the position with this
    /// score. Members that only a search across a pole finds come last.
    pub(super) fn place(&self, score: f64) -> usize {
        let holds = |cell: &Cell| score as u64 >> (2 * (STEPS_MAX - cell.steps)) == cell.bits();
        self.0.iter().position(holds).unwrap_or(self.0.len())
    }
}

/// Estimates how often to halve the map so that a cell and its neighbours cover `metres` in each direction.
/// `MAP_METRES` is half the width of the map.
fn steps(mut metres: f64, latitude: f64) -> u32 {
    if metres == 0.0 {
        return STEPS_MAX;
    }

    let mut steps = 1i32;
    while metres < MAP_METRES {
        metres *= 2.0;
        steps += 1;
    }

    // Cells are narrower near the poles, so halve the map fewer times there.
    let narrower = i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    // As in Redis, two steps are taken back, so that a cell is at least as wide as the given distance in most cases.
    u32::try_from((steps - 2 - narrower).max(1)).unwrap_or(1).min(STEPS_MAX)
}
