//! Distances, and containment in circles and boxes.

use super::grid::{LATITUDE_MAX, Position};
use std::f64::consts::PI;

/// The radius of the sphere that approximates the earth.
const EARTH_RADIUS_METRES: f64 = 6_372_797.560856;

/// The shape of a search area.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Shape {
    /// A circle with this radius in metres.
    Circle(f64),
    /// A box with this width (west to east) and height (south to north) in metres.
    Box(f64, f64),
}

/// A shape centred on a position.
#[derive(Debug, Clone, Copy)]
pub(super) struct Area {
    pub(super) centre: Position,
    pub(super) shape: Shape,
}

/// Returns the distance between two positions in metres, using the haversine formula.
pub(super) fn distance(one: Position, other: Position) -> f64 {
    let across = ((other.longitude.to_radians() - one.longitude.to_radians()) / 2.0).sin();
    if across == 0.0 {
        return distance_north(one.latitude, other.latitude);
    }

    let south = one.latitude.to_radians();
    let north = other.latitude.to_radians();
    let along = ((north - south) / 2.0).sin();
    let part = along * along + south.cos() * north.cos() * across * across;
    2.0 * EARTH_RADIUS_METRES * part.sqrt().min(1.0).asin()
}

/// Returns the distance between two latitudes in metres.
fn distance_north(one: f64, other: f64) -> f64 {
    EARTH_RADIUS_METRES * (other.to_radians() - one.to_radians()).abs()
}

impl Area {
    /// Returns the distance of a position from the centre, or `None` if it is outside the area.
    pub(super) fn distance_inside(&self, position: Position) -> Option<f64> {
        let (metres_north, metres_east) = match self.shape {
            Shape::Circle(radius) => (radius, f64::INFINITY),
            Shape::Box(width, height) => (height / 2.0, width / 2.0),
        };

        let north = distance_north(position.latitude, self.centre.latitude);
        // Most positions can be excluded cheaply by latitude. For a circle, allow some slack, so that
        // rounding here does not override the exact test below.
        let slack = if matches!(self.shape, Shape::Circle(_)) { 1.0 } else { 0.0 };
        if north > metres_north + slack {
            return None;
        }

        // A box's width is measured at the latitude of the position.
        if metres_east.is_finite() {
            let abeam = Position { longitude: self.centre.longitude, latitude: position.latitude };
            if distance(position, abeam) > metres_east {
                return None;
            }
        }

        let found = distance(self.centre, position);
        match self.shape {
            Shape::Circle(radius) if found > radius => None,
            _ => Some(found),
        }
    }

    /// Returns the distance in metres from the centre to the farthest point of the area.
    pub(super) fn reach(&self) -> f64 {
        match self.shape {
            Shape::Circle(radius) => radius,
            // Computed as in Redis. `hypot` would require a newer C library than the packages depend on.
            Shape::Box(width, height) => (width * width + height * height).sqrt() / 2.0,
        }
    }

    /// Returns the maximum difference in longitude and in latitude, in degrees, between the centre and any
    /// position on the map that is inside the area.
    pub(super) fn degrees_max(&self) -> (f64, f64) {
        let (east, north) = self.metres_max();
        let north = (north / EARTH_RADIUS_METRES).min(PI).to_degrees();
        let nearest = (self.centre.latitude.abs() + north).min(LATITUDE_MAX);
        // Apply the haversine formula at the latitude where a degree of longitude is shortest.
        let across = ((east / EARTH_RADIUS_METRES).min(PI) / 2.0).sin() / nearest.to_radians().cos();
        ((2.0 * across.min(1.0).asin()).to_degrees(), north)
    }

    /// Returns the distances in metres from the centre to the eastern and northern edges.
    fn metres_max(&self) -> (f64, f64) {
        match self.shape {
            Shape::Circle(radius) => (radius, radius),
            Shape::Box(width, height) => (width / 2.0, height / 2.0),
        }
    }

    /// Returns the west, east, south and north edges of the bounding box, in degrees. They may lie outside
    /// the map.
    pub(super) fn edges(&self) -> [f64; 4] {
        let Position { longitude, latitude } = self.centre;
        let (east, north) = self.metres_max();
        let height = (north / EARTH_RADIUS_METRES).to_degrees();
        // A degree of longitude is shortest at the edge that is nearer to a pole.
        let nearest = if latitude < 0.0 { latitude - height } else { latitude + height };
        let width = (east / EARTH_RADIUS_METRES / nearest.to_radians().cos()).to_degrees();
        [longitude - width, longitude + width, latitude - height, latitude + height]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PALERMO: Position = Position { longitude: 13.361389338970184, latitude: 38.1155563954963 };
    const CATANIA: Position = Position { longitude: 15.087267458438873, latitude: 37.50266842333162 };

    #[test]
    fn distances_are_those_of_redis() {
        assert!((distance(PALERMO, CATANIA) - 166_274.151_6).abs() < 0.0001);
        assert_eq!(distance(PALERMO, PALERMO), 0.0);
    }

    #[test]
    fn circles_and_boxes_exclude_positions_outside_them() {
        let around = |shape| Area { centre: Position { longitude: 15.0, latitude: 37.0 }, shape };
        let is_inside = |shape, place| around(shape).distance_inside(place).is_some();
        assert!(is_inside(Shape::Circle(56_442.0), CATANIA) && !is_inside(Shape::Circle(56_441.0), CATANIA));
        assert!(is_inside(Shape::Box(400_000.0, 400_000.0), PALERMO));
        assert!(!is_inside(Shape::Box(200_000.0, 400_000.0), PALERMO));
        assert!(!is_inside(Shape::Box(400_000.0, 200_000.0), PALERMO));
    }
}
