//! Parses `KNN` and `VECTOR_RANGE`.

use super::parser::Parser;
use super::{Expression, Nearest, Probe};
use crate::Result;
use crate::arguments::{invalid, quoted, unsupported};
use crate::schema::FieldKind;
use kvorum_model::parse_u64;

const PROBES_MAX: usize = 16;

impl Parser<'_> {
    /// Parses `[KNN count @field $vector option value …]` and its attributes, and adds the vector to the query's vectors
    /// (`probes`).
    pub(super) fn nearest(&mut self) -> Result<Nearest> {
        self.scanner.expect("[")?;
        if !self.scanner.accept_keyword("KNN") {
            return Err(self.scanner.expected("KNN"));
        }

        let count = parse_u64(&self.value()?).and_then(|count| usize::try_from(count).ok());
        let count = count.ok_or_else(|| invalid("KNN needs an integer that is not negative"))?;
        self.scanner.expect("@")?;
        let field = self.field_name()?;

        let probe = self.add_probe(field)?;
        // This is the name under which the distance is returned, unless an option changes it.
        self.probes[probe].name = Some([b"__", &self.schema.fields[field].name[..], b"_score"].concat());
        while !self.scanner.accept("]") {
            let option = quoted(self.scanner.word("an option or ']'")?).to_ascii_lowercase();
            let value = self.value()?;
            self.set_vector_option(probe, &option, &value)?;
        }
        for (name, value) in self.attributes()? {
            self.set_vector_option(probe, &name, &value)?;
        }
        Ok(Nearest { probe, count })
    }

    /// Parses `:[VECTOR_RANGE radius $vector]` after the name of a vector field, into a condition on the distance from
    /// that vector, which is added to the query's vectors (`probes`).
    pub(super) fn vector_range(&mut self, field: usize) -> Result<Expression> {
        if !(self.scanner.accept(":")
            && self.scanner.accept("[")
            && self.scanner.accept_keyword("VECTOR_RANGE"))
        {
            return Err(self.expected_for(field, "':[VECTOR_RANGE'"));
        }

        let radius = self.number()?;
        let probe = self.add_probe(field)?;
        self.scanner.expect("]")?;
        Ok(Expression::Within { probe, radius })
    }

    /// Parses the `$parameter` that has the query vector for `field`, adds it to the query's vectors (`probes`), and
    /// returns its index there. Fails unless it has the field's size and only finite numbers.
    fn add_probe(&mut self, field: usize) -> Result<usize> {
        let name = quoted(&self.schema.fields[field].name);
        let FieldKind::Vector(kind) = &self.schema.fields[field].kind else {
            return Err(invalid(format!("Expected a VECTOR field at {name}")));
        };
        if self.probes.len() == PROBES_MAX {
            return Err(invalid(format!("a query has at most {PROBES_MAX} vectors")));
        }

        self.scanner.expect("$")?;
        let blob = self.parameter()?;
        if blob.len() != kind.bytes() {
            return Err(invalid(format!(
                "query vector blob size ({}) does not match index's expected size ({})",
                blob.len(),
                kind.bytes()
            )));
        }

        let vector =
            kind.decode_valid(blob).ok_or_else(|| invalid("the numbers of a vector must be finite"))?;
        self.probes.push(Probe { field, vector, name: None });
        Ok(self.probes.len() - 1)
    }

    /// Applies an option of a vector search. Only the name under which the distance is returned has an effect. Tuning
    /// options are ignored, because every search is exact.
    pub(super) fn set_vector_option(&mut self, probe: usize, option: &str, value: &[u8]) -> Result<()> {
        match option {
            "as" | "yield_distance_as" if self.schema.field(value).is_some() => {
                return Err(invalid(format!("Property `{}` already exists in schema", quoted(value))));
            }
            "as" | "yield_distance_as" => self.probes[probe].name = Some(value.to_vec()),
            // These trade accuracy for speed in an approximate search.
            "ef_runtime" | "epsilon" | "hybrid_policy" | "batch_size" | "shard_k_ratio" => {}
            _ => return Err(unsupported(&format!("the option {option} of a vector search"))),
        }
        Ok(())
    }
}
