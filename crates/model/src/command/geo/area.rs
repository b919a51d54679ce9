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
    let longitude_sine = ((other.longitude.to_radians() - one.longitude.to_radians()) / 2.0).sin();
    // On the same meridian, the formula reduces to the difference in latitude.
    if longitude_sine == 0.0 {
        return distance_north(one.latitude, other.latitude);
    }

    let one_latitude = one.latitude.to_radians();
    let other_latitude = other.latitude.to_radians();
    let latitude_sine = ((other_latitude - one_latitude) / 2.0).sin();
    let haversine = latitude_sine * latitude_sine
        + one_latitude.cos() * other_latitude.cos() * longitude_sine * longitude_sine;
    // Rounding could push the root above 1, where `asin` is undefined.
    2.0 * EARTH_RADIUS_METRES * haversine.sqrt().min(1.0).asin()
}

/// Returns the distance between two latitudes in metres.
fn distance_north(one: f64, other: f64) -> f64 {
    EARTH_RADIUS_METRES * (other.to_radians() - one.to_radians()).abs()
}

impl Area {
    /// Returns the distance of a position from the centre, or `None` if it is outside the area.
    pub(super) fn distance_inside(&self, position: Position) -> Option<f64> {
        let (north_metres_max, east_metres_max) = match self.shape {
            Shape::Circle(radius) => (radius, f64::INFINITY),
            Shape::Box(width, height) => (height / 2.0, width / 2.0),
        };

        let latitude_metres = distance_north(position.latitude, self.centre.latitude);
        // Most positions can be excluded cheaply by latitude. For a circle, allow some slack, so that
        // rounding here does not override the exact test below.
        let slack = if matches!(self.shape, Shape::Circle(_)) { 1.0 } else { 0.0 };
        if latitude_metres > north_metres_max + slack {
            return None;
        }

        // A box's width is measured at the latitude of the position.
        if east_metres_max.is_finite() {
            let on_central_meridian =
                Position { longitude: self.centre.longitude, latitude: position.latitude };
            if distance(position, on_central_meridian) > east_metres_max {
                return None;
            }
        }

        let from_centre = distance(self.centre, position);
        match self.shape {
            Shape::Circle(radius) if from_centre > radius => None,
            _ => Some(from_centre),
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
        let (east_metres_max, north_metres_max) = self.metres_max();
        let degrees_north = (north_metres_max / EARTH_RADIUS_METRES).min(PI).to_degrees();

        // Solve the haversine formula for the longitude, at the latitude where a degree of longitude is shortest.
        let poleward_latitude = (self.centre.latitude.abs() + degrees_north).min(LATITUDE_MAX);
        let longitude_sine = ((east_metres_max / EARTH_RADIUS_METRES).min(PI) / 2.0).sin()
            / poleward_latitude.to_radians().cos();
        let degrees_east = (2.0 * longitude_sine.min(1.0).asin()).to_degrees();
        (degrees_east, degrees_north)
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
        let half_height = (north / EARTH_RADIUS_METRES).to_degrees();
        // A degree of longitude is shortest at the edge that is nearer to a pole.
        let poleward_edge = if latitude < 0.0 { latitude - half_height } else { latitude + half_height };
        let half_width = (east / EARTH_RADIUS_METRES / poleward_edge.to_radians().cos()).to_degrees();
        [longitude - half_width, longitude + half_width, latitude - half_height, latitude + half_height]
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
