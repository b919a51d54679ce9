//! Vector fields and the distances between vectors.

use crate::Result;
use crate::arguments::{Arguments, invalid, unsupported};
use half::{bf16, f16};

const DIMENSIONS_MAX: usize = 32_768;

/// The number of independent sums, which lets the compiler use vector instructions.
const LANES: usize = 8;

#[derive(Debug)]
pub(crate) struct VectorField {
    /// The algorithm that the definition names. Every search is exact.
    pub(crate) algorithm: String,
    pub(crate) component: Component,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    /// The values of `M` and `EF_CONSTRUCTION`, which clients compare with their own definition.
    pub(crate) graph: [usize; 2],
}

/// The type of the numbers in a vector. All are little-endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Component {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    UInt8,
}

pub(crate) const COMPONENTS: [(Component, &str); 6] = [
    (Component::Float32, "FLOAT32"),
    (Component::Float64, "FLOAT64"),
    (Component::Float16, "FLOAT16"),
    (Component::BFloat16, "BFLOAT16"),
    (Component::Int8, "INT8"),
    (Component::UInt8, "UINT8"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
}

pub(crate) const METRICS: [(Metric, &str); 3] =
    [(Metric::L2, "L2"), (Metric::InnerProduct, "IP"), (Metric::Cosine, "COSINE")];

impl VectorField {
    /// Parses the arguments that follow `VECTOR` in `FT.CREATE`: the algorithm, and a counted list of options and
    /// values.
    pub(crate) fn parse(arguments: &mut Arguments<'_>) -> Result<VectorField> {
        let algorithm = arguments.keyword().unwrap_or_default();
        if algorithm != "FLAT" && algorithm != "HNSW" {
            return Err(unsupported(&format!("the vector algorithm '{algorithm}'")));
        }

        let mut options = Arguments::new(arguments.list("VECTOR")?);
        let mut component = None;
        let mut dimensions = None;
        let mut metric = None;
        // These settings of an HNSW graph are only reported, because every search is exact.
        let mut max_edges = 16;
        let mut ef_construction = 200;
        while let Some(option) = options.keyword() {
            match option.as_str() {
                "TYPE" => component = Some(one_of(&COMPONENTS, &option, &mut options)?),
                "DISTANCE_METRIC" => metric = Some(one_of(&METRICS, &option, &mut options)?),
                "DIM" => dimensions = Some(options.count(&option)?),
                "M" => max_edges = options.count(&option)?,
                "EF_CONSTRUCTION" => ef_construction = options.count(&option)?,
                // These are checked to be numbers that are not negative, and then ignored.
                "INITIAL_CAP" | "BLOCK_SIZE" | "EF_RUNTIME" | "EPSILON" => _ = options.weight(&option)?,
                _ => return Err(unsupported(&format!("the option {option} of a vector field"))),
            }
        }

        let (Some(component), Some(dimensions), Some(metric)) = (component, dimensions, metric) else {
            return Err(invalid("a vector field needs TYPE, DIM and DISTANCE_METRIC"));
        };
        if !(1..=DIMENSIONS_MAX).contains(&dimensions) {
            return Err(invalid(format!("DIM must be 1 to {DIMENSIONS_MAX}")));
        }
        Ok(VectorField { algorithm, component, dimensions, metric, graph: [max_edges, ef_construction] })
    }

    /// Returns the size of a vector in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let size = match self.component {
            Component::Float64 => 8,
            Component::Float32 => 4,
            Component::Float16 | Component::BFloat16 => 2,
            Component::Int8 | Component::UInt8 => 1,
        };
        self.dimensions * size
    }

    /// Returns the numbers of a vector, or `None` if it has another size or a number that is not finite.
    pub(crate) fn decode_valid(&self, blob: &[u8]) -> Option<Vec<f64>> {
        if blob.len() != self.bytes() {
            return None;
        }

        let numbers = self.numbers(blob);
        numbers.iter().all(|number| number.is_finite()).then_some(numbers)
    }

    /// Decodes the little-endian components of a vector.
    fn numbers(&self, blob: &[u8]) -> Vec<f64> {
        fn each<const N: usize>(blob: &[u8], read: impl Fn([u8; N]) -> f64) -> Vec<f64> {
            let (components, _) = blob.as_chunks::<N>();
            components.iter().map(|bytes| read(*bytes)).collect()
        }

        match self.component {
            Component::Float32 => each(blob, |bytes| f32::from_le_bytes(bytes).into()),
            Component::Float64 => each(blob, f64::from_le_bytes),
            Component::Float16 => each(blob, |bytes| f16::from_le_bytes(bytes).to_f64()),
            Component::BFloat16 => each(blob, |bytes| bf16::from_le_bytes(bytes).to_f64()),
            Component::Int8 => each(blob, |bytes| i8::from_le_bytes(bytes).into()),
            Component::UInt8 => each(blob, |[byte]| byte.into()),
        }
    }

    /// Returns whether a number can be a component. The integer types hold only the integers in their range.
    pub(crate) fn can_hold(&self, number: f64) -> bool {
        match self.component {
            Component::Int8 => f64::from(number as i8) == number,
            Component::UInt8 => f64::from(number as u8) == number,
            _ => true,
        }
    }

    /// Rounds a number to the type of the components, and appends it to a vector.
    pub(crate) fn push(&self, blob: &mut Vec<u8>, number: f64) {
        match self.component {
            Component::Float32 => blob.extend((number as f32).to_le_bytes()),
            Component::Float64 => blob.extend(number.to_le_bytes()),
            Component::Float16 => blob.extend(f16::from_f64(number).to_le_bytes()),
            Component::BFloat16 => blob.extend(bf16::from_f64(number).to_le_bytes()),
            Component::Int8 => blob.extend((number as i8).to_le_bytes()),
            Component::UInt8 => blob.push(number as u8),
        }
    }

    /// Returns the distance between the vector of a query and that of a document.
    ///
    /// The result is rounded to `f32` unless the components are `f64`. A NaN becomes infinity.
    pub(crate) fn distance(&self, query: &[f64], blob: &[u8]) -> f64 {
        let other = self.numbers(blob);
        let product = |one: &[f64], other: &[f64]| sum(one, other, |x, y| x * y);

        let distance = match self.metric {
            Metric::L2 => sum(query, &other, |x, y| (x - y) * (x - y)),
            Metric::InnerProduct => 1.0 - product(query, &other),
            Metric::Cosine => {
                let lengths = (product(query, query) * product(&other, &other)).sqrt();
                // A zero vector has no angle, and counts as orthogonal. The clamp removes rounding errors.
                if lengths == 0.0 { 1.0 } else { (1.0 - product(query, &other) / lengths).clamp(0.0, 2.0) }
            }
        };

        match self.component {
            // Products of finite numbers can overflow in both directions.
            _ if distance.is_nan() => f64::INFINITY,
            Component::Float64 => distance,
            _ => f64::from(distance as f32),
        }
    }
}

/// Reads the value of `option`, which must be one of the keywords in `names`, and returns what it stands for.
fn one_of<T: Copy>(names: &[(T, &str)], option: &str, arguments: &mut Arguments<'_>) -> Result<T> {
    let word = arguments.keyword().unwrap_or_default();
    let found = names.iter().find(|(_, name)| *name == word);
    found.map(|(value, _)| *value).ok_or_else(|| unsupported(&format!("{option} '{word}'")))
}

/// Returns the sum of `term` over the pairs of components of two vectors of equal length. It keeps `LANES` separate sums,
/// so that the compiler can use vector instructions.
fn sum(one: &[f64], other: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let (chunks, rest) = one.as_chunks::<LANES>();
    let (other_chunks, other_rest) = other.as_chunks::<LANES>();

    let mut sums = [0.0; LANES];
    for (chunk, other_chunk) in chunks.iter().zip(other_chunks) {
        for lane in 0..LANES {
            sums[lane] += term(chunk[lane], other_chunk[lane]);
        }
    }

    let of_rest: f64 = rest.iter().zip(other_rest).map(|(x, y)| term(*x, *y)).sum();
    sums.iter().sum::<f64>() + of_rest
}
