//! Parses the conditions that name a field: tags, ranges of numbers, and `ismissing`.

use super::parser::{Operand, Parser};
use super::scanner::{length_until, without_trailing_spaces};
use super::words::{affix_pattern, glob_pattern};
use super::{Expression, Pattern};
use crate::Result;
use crate::arguments::{invalid, number, quoted};
use crate::document::{folded_tag, normalized_tag};
use crate::schema::{Field, FieldKind, Flag};
use crate::text::unescaped;
use kvorum_model::ErrorReply;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

impl Parser<'_> {
    /// Parses what follows an `@`: the name of a field, and a condition in the syntax for that field's type.
    pub(super) fn field_condition(&mut self) -> Result<Operand> {
        let field = self.field_name()?;
        match self.schema.fields[field].kind {
            FieldKind::Text { .. } => self.text_condition(field),
            FieldKind::Tag { .. } => self.tags(field).map(Some),
            FieldKind::Numeric => self.numbers(field).map(Some),
            FieldKind::Vector(_) => self.vector_range(field).map(Some),
        }
    }

    /// Parses the name of a field and returns its position in the schema. Fails if it is unknown or has `NOINDEX`.
    pub(super) fn field_name(&mut self) -> Result<usize> {
        let name = unescaped(self.scanner.word("the name of a field")?);
        let field =
            self.schema.field(&name).ok_or_else(|| invalid(format!("Unknown field {}", quoted(&name))))?;
        if self.schema.fields[field].has(Flag::NoIndex) {
            return Err(invalid(format!(
                "the field {} has NOINDEX, so it cannot be searched",
                quoted(&name)
            )));
        }
        Ok(field)
    }

    /// Returns the error for a condition that does not fit the type of its field.
    pub(super) fn expected_for(&self, field: usize, what: &str) -> ErrorReply {
        let field = &self.schema.fields[field];
        self.scanner.expected(&format!("{what} for the {} field {}", field.type_name(), quoted(&field.name)))
    }

    /// Parses the rest of `@first|other:words`, after the name of the text field `first`. The words are searched in those
    /// of the named fields that `INFIELDS` allows.
    fn text_condition(&mut self, first: usize) -> Result<Operand> {
        let mut fields = vec![first];
        while self.scanner.accept("|") {
            self.scanner.skip_spaces();
            let field = self.field_name()?;
            if !self.schema.fields[field].is_text() {
                return Err(self.expected_for(field, "a condition of its own"));
            }
            fields.push(field);
        }

        self.scanner.expect(":")?;
        if matches!(self.scanner.next_token(), Some(b'{' | b'[')) {
            return Err(self.expected_for(first, "words"));
        }

        fields.sort_unstable();
        fields.dedup();
        fields.retain(|field| self.settings.text_fields.contains(field));
        // In dialect 1 the fields also apply to the alternatives after the first operand, and from dialect 2 only to it.
        if self.is_first_dialect() {
            self.alternatives(|parser| parser.operand(&fields))
        } else {
            self.operand(&fields)
        }
    }

    /// Parses `:{tag | tag …}` after the name of a tag field, into a condition that any of these tags or patterns
    /// satisfies.
    fn tags(&mut self, field: usize) -> Result<Expression> {
        if !(self.scanner.accept(":") && self.scanner.accept("{")) {
            return Err(self.expected_for(field, "':{'"));
        }

        let mut exact = Vec::new();
        let mut patterns = Vec::new();
        loop {
            match self.tag(&self.schema.fields[field])? {
                Pattern::Exact(tag) => exact.push(tag),
                pattern => {
                    // A pattern is compared with each tag of a document, so it counts towards the limit on operands.
                    self.count_operand()?;
                    patterns.push(pattern);
                }
            }
            if !self.scanner.accept("|") {
                break;
            }
        }
        self.scanner.expect("}")?;

        exact.sort_unstable();
        exact.dedup();
        // The empty tag sorts first.
        if exact.first().is_some_and(Vec::is_empty) && !self.schema.fields[field].has(Flag::IndexEmpty) {
            return Err(invalid(
                "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
            ));
        }
        Ok(Expression::Tags { field, exact, patterns })
    }

    /// Parses one alternative within `{…}`: a wildcard pattern, or a plain, quoted or `$parameter` tag with an optional
    /// `*` at either end.
    fn tag(&mut self, field: &Field) -> Result<Pattern> {
        self.scanner.skip_spaces();
        if let Some(glob) = self.wildcard()? {
            return glob_pattern(&folded_tag(field, &glob));
        }

        let has_leading_star = self.scanner.accept_here("*");
        let text = if self.scanner.accept_here("$") {
            self.parameter()?
        } else if self.scanner.peek() == Some(b'"') || self.scanner.is_at_single_quotes() {
            self.scanner.between_quotes()?
        } else {
            let length = length_until(self.scanner.rest(), b"*|{}").filter(|length| *length > 0);
            let length = length.ok_or_else(|| self.scanner.expected("a tag and '}'"))?;
            without_trailing_spaces(self.scanner.take(length))
        };
        let has_trailing_star = self.scanner.accept_here("*");

        // A space at the edge of a prefix, suffix or infix is within the tag.
        let text = unescaped(text);
        let is_part = has_leading_star || has_trailing_star;
        let tag = if is_part { folded_tag(field, &text) } else { normalized_tag(field, &text) };
        affix_pattern(tag.into_owned(), has_leading_star, has_trailing_star)
    }

    /// Parses the condition after the name of a numeric field: `:[low high]`, `:[value]`, or a comparison such as `>= 5`.
    fn numbers(&mut self, field: usize) -> Result<Expression> {
        if !self.scanner.accept(":") {
            return self.comparison(field);
        }
        if !self.scanner.accept("[") {
            return Err(self.expected_for(field, "'['"));
        }

        let low = self.bound()?;
        if matches!(low, Included(_)) && self.scanner.accept("]") {
            return Ok(Expression::Numbers { field, low, high: low });
        }

        self.scanner.accept(",");
        let high = self.bound()?;
        self.scanner.expect("]")?;
        Ok(Expression::Numbers { field, low, high })
    }

    /// Parses a condition such as `>= 5` on a numeric field into a range. `!=` becomes the negation of `==`.
    fn comparison(&mut self, field: usize) -> Result<Expression> {
        let operator =
            ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|operator| self.scanner.accept(operator));
        let operator = operator.ok_or_else(|| self.expected_for(field, "':[' or a comparison"))?;
        let number = self.number()?;

        let (low, high) = match operator {
            ">=" => (Included(number), Unbounded),
            ">" => (Excluded(number), Unbounded),
            "<=" => (Unbounded, Included(number)),
            "<" => (Unbounded, Excluded(number)),
            _ => (Included(number), Included(number)),
        };
        let range = Expression::Numbers { field, low, high };
        Ok(if operator == "!=" { Expression::Not(Box::new(range)) } else { range })
    }

    /// Parses one end of a numeric range, which a `(` excludes. The `(` may also be part of a parameter's value.
    fn bound(&mut self) -> Result<Bound<f64>> {
        let is_excluded = self.scanner.accept("(");
        if !is_excluded && self.scanner.accept("$") {
            return number_bound(self.parameter()?);
        }

        let number = self.number()?;
        Ok(if is_excluded { Excluded(number) } else { Included(number) })
    }

    /// Parses a number or a `$parameter` that holds one, with an optional sign before either.
    pub(super) fn number(&mut self) -> Result<f64> {
        let is_negated = self.scanner.accept("-");
        if !is_negated {
            self.scanner.accept("+");
        }

        let number = parse_number(&self.value()?)?;
        // Unlike a negation, the subtraction cannot produce a negative zero.
        Ok(if is_negated { 0.0 - number } else { number })
    }

    /// Parses the `@field)` that follows `ismissing(`, into a condition that the document lacks that field.
    /// The field must have `INDEXMISSING`.
    pub(super) fn missing(&mut self) -> Result<Expression> {
        self.scanner.expect("@")?;
        let field = self.field_name()?;
        self.scanner.expect(")")?;

        if !self.schema.fields[field].has(Flag::IndexMissing) {
            let name = quoted(&self.schema.fields[field].name);
            return Err(invalid(format!(
                "'ismissing' requires field '{name}' to be defined with 'INDEXMISSING'"
            )));
        }
        Ok(Expression::Missing(field))
    }
}

/// Parses an end of a range. A `(` excludes the number.
pub(crate) fn number_bound(text: &[u8]) -> Result<Bound<f64>> {
    match text.strip_prefix(b"(") {
        Some(rest) => parse_number(rest).map(Excluded),
        None => parse_number(text).map(Included),
    }
}

fn parse_number(text: &[u8]) -> Result<f64> {
    number(text).ok_or_else(|| invalid(format!("Syntax error: '{}' is not a number", quoted(text))))
}
