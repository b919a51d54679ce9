//! Parses the operators of a query.
//!
//! From dialect 2, a space binds more tightly than `|`, and a field, `-` and `~` apply to one operand. In dialect 1,
//! `|` binds more tightly than a space, except between plain words, and those three apply to more of what follows.

use super::scanner::Scanner;
use super::{Expression, Probe, Query, TextTerm};
use crate::Result;
use crate::arguments::{invalid, quoted, unsupported, weight};
use crate::schema::Schema;
use crate::text::{is_word_byte, unescaped};
use std::borrow::Cow;

const QUERY_BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 64;
const ATTRIBUTES_MAX: usize = 8;
const OPERANDS_MAX: usize = 16_384;

/// The limit of the values that parameters add to a query, because one can be used many times.
const PARAMETER_BYTES_MAX: usize = 4 << 20;

/// The options of `FT.SEARCH` that affect the meaning of its query.
pub(crate) struct Settings<'q> {
    pub(crate) dialect: usize,
    /// Whether words match only themselves, and not others with the same stem.
    pub(crate) is_verbatim: bool,
    pub(crate) parameters: Vec<(&'q [u8], &'q [u8])>,
    /// The fields in which a word is searched unless the query names others.
    pub(crate) text_fields: Vec<usize>,
}

pub(super) struct Parser<'q> {
    pub(super) scanner: Scanner<'q>,
    pub(super) schema: &'q Schema,
    pub(super) settings: &'q Settings<'q>,
    pub(super) terms: Vec<TextTerm>,
    pub(super) probes: Vec<Probe>,
    depth: usize,
    operands: usize,
    parameter_bytes: usize,
}

/// An expression, or `None` if it consists of stopwords and is therefore ignored.
pub(super) type Operand = Option<Expression>;

/// Parses the query of `FT.SEARCH`: a filter, optionally followed by `=>[KNN …]`. A filter that is empty or has only
/// stopwords matches nothing.
pub(crate) fn parse(text: &[u8], schema: &Schema, settings: &Settings<'_>) -> Result<Query> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(invalid(format!("a query has at most {QUERY_BYTES_MAX} bytes")));
    }

    let mut parser = Parser {
        scanner: Scanner::new(text, settings.dialect),
        schema,
        settings,
        terms: Vec::new(),
        probes: Vec::new(),
        depth: 0,
        operands: 0,
        parameter_bytes: 0,
    };
    let is_empty = parser.scanner.next_token().is_none();
    let filter = if is_empty { None } else { parser.expression(&settings.text_fields)? };
    let nearest = if parser.scanner.accept("=>") { Some(parser.nearest()?) } else { None };
    if parser.scanner.next_token().is_some() {
        return Err(parser.scanner.expected("the end of the query"));
    }

    let filter = filter.unwrap_or(Expression::Or(Vec::new()));
    Ok(Query { filter, terms: parser.terms, probes: parser.probes, nearest })
}

impl<'q> Parser<'q> {
    pub(super) fn is_first_dialect(&self) -> bool {
        self.scanner.is_first_dialect
    }

    /// Parses up to a closing parenthesis or the end. Words are searched in `fields`. In dialect 1, `|` (or) binds more
    /// tightly than a space (and), and in later dialects less.
    fn expression(&mut self, fields: &[usize]) -> Result<Operand> {
        if self.is_first_dialect() {
            self.sequence(b"", |parser| parser.alternatives(|parser| parser.operand(fields)))
        } else {
            self.alternatives(|parser| parser.sequence(b"", |parser| parser.operand(fields)))
        }
    }

    /// Parses parts that are separated by `|`, each with `part`, and joins them with `Or`. Parts that have only
    /// stopwords are left out.
    pub(super) fn alternatives(&mut self, part: impl Fn(&mut Self) -> Result<Operand>) -> Result<Operand> {
        let mut parts = Vec::from_iter(part(self)?);
        while self.scanner.next_token() == Some(b'|') {
            self.scanner.take(1);
            parts.extend(part(self)?);
        }
        Ok(joined(parts, Expression::Or))
    }

    /// Parses consecutive parts, each with `part`, and joins them with `And`. Stops before `)`, `|`, `=>` or a byte of
    /// `ends`. Parts that have only stopwords are left out.
    fn sequence(&mut self, ends: &[u8], part: impl Fn(&mut Self) -> Result<Operand>) -> Result<Operand> {
        let mut parts = Vec::from_iter(part(self)?);
        while self.scanner.next_token().is_some_and(|next| !b")|=".contains(&next) && !ends.contains(&next)) {
            parts.extend(part(self)?);
        }
        Ok(joined(parts, Expression::And))
    }

    /// Parses one operand with the attributes that follow it, and enforces the limits on nesting and on the number of
    /// operands. Words are searched in `fields`.
    pub(super) fn operand(&mut self, fields: &[usize]) -> Result<Operand> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(invalid(format!("a query has at most {DEPTH_MAX} levels")));
        }
        self.count_operand()?;

        let operand = self.bare_operand(fields)?;
        self.depth -= 1;
        self.with_attributes(operand)
    }

    pub(super) fn count_operand(&mut self) -> Result<()> {
        self.operands += 1;
        if self.operands > OPERANDS_MAX {
            return Err(invalid(format!("a query has at most {OPERANDS_MAX} words and conditions")));
        }
        Ok(())
    }

    /// Parses one operand without its attributes: a group in parentheses, `-` (not), `~` (optional), a condition on a
    /// field, `ismissing`, or text. In dialect 1, consecutive plain words form one operand. Returns `None` if it has only
    /// stopwords.
    fn bare_operand(&mut self, fields: &[usize]) -> Result<Operand> {
        // This skips the separators before the operand.
        let token = self.scanner.next_token();
        if self.scanner.accept_here("(") {
            let inner = self.expression(fields)?;
            self.scanner.expect(")")?;
            return Ok(inner);
        }
        if token == Some(b'-') {
            self.scanner.take(1);
            return Ok(self.operand_of_prefix(fields)?.map(|inner| Expression::Not(Box::new(inner))));
        }
        if self.scanner.accept_here("~") {
            return Ok(self.operand_of_prefix(fields)?.map(|inner| Expression::Optional(Box::new(inner))));
        }
        if self.scanner.accept_here("@") {
            return self.field_condition();
        }
        if self.scanner.accept_here("ismissing(") {
            return self.missing().map(Some);
        }

        let is_plain_word = self.is_at_plain_word();
        let mut parts = Vec::from_iter(self.text_operand(fields)?);
        while self.is_first_dialect() && is_plain_word && self.is_at_plain_word() {
            self.count_operand()?;
            parts.extend(self.text_operand(fields)?);
        }
        Ok(joined(parts, Expression::And))
    }

    fn is_at_plain_word(&mut self) -> bool {
        self.scanner.next_token().is_some_and(is_word_byte) && !self.scanner.rest().starts_with(b"ismissing(")
    }

    /// Parses what `-` or `~` applies to: one operand, or in dialect 1 all that follow, up to another `-`, `~` or
    /// phrase.
    fn operand_of_prefix(&mut self, fields: &[usize]) -> Result<Operand> {
        if self.is_first_dialect() {
            self.sequence(b"-~\"", |parser| parser.alternatives(|parser| parser.operand(fields)))
        } else {
            self.operand(fields)
        }
    }

    /// Applies the attributes that follow an operand, as in `=>{$weight: 2}`.
    ///
    /// `$inorder` and `$phonetic` are accepted only as `false`. Other attributes must be options of a vector range.
    fn with_attributes(&mut self, mut operand: Operand) -> Result<Operand> {
        for (name, value) in self.attributes()? {
            match (name.as_str(), &operand) {
                ("weight", _) => {
                    let factor = weight(&value)
                        .ok_or_else(|| invalid("$weight needs a number that is not negative"))?;
                    operand = operand.map(|inner| Expression::Weighted(factor, Box::new(inner)));
                }
                ("inorder" | "phonetic", _) if value.eq_ignore_ascii_case(b"false") => {}
                (_, Some(Expression::Within { probe, .. })) => {
                    self.set_vector_option(*probe, &name, &value)?;
                }
                _ => return Err(unsupported(&format!("the attribute ${name}"))),
            }
        }
        Ok(operand)
    }

    /// Parses a list of attributes such as `=>{$weight: 2; $inorder: false}`, if one follows. Returns their names, in
    /// lower case, and their values.
    pub(super) fn attributes(&mut self) -> Result<Vec<(String, Cow<'q, [u8]>)>> {
        let mut attributes: Vec<(String, Cow<'q, [u8]>)> = Vec::new();
        self.scanner.skip_spaces();
        // Look ahead without consuming the arrow, which may instead begin `=>[KNN …]`.
        let after_arrow = self.scanner.rest().strip_prefix(b"=>").map(<[u8]>::trim_ascii_start);
        if !after_arrow.is_some_and(|rest| rest.starts_with(b"{")) {
            return Ok(attributes);
        }

        self.scanner.expect("=>")?;
        self.scanner.expect("{")?;
        while !self.scanner.accept("}") {
            self.scanner.expect("$")?;
            let name = quoted(self.scanner.word("the name of an attribute")?).to_ascii_lowercase();
            self.scanner.expect(":")?;
            let value = self.value()?;
            self.scanner.accept(";");

            attributes.push((name, value));
            if attributes.len() > ATTRIBUTES_MAX {
                return Err(invalid(format!("a list has at most {ATTRIBUTES_MAX} attributes")));
            }
        }
        Ok(attributes)
    }

    /// Parses a number, a name, or a parameter.
    pub(super) fn value(&mut self) -> Result<Cow<'q, [u8]>> {
        if self.scanner.accept("$") {
            return self.parameter().map(Cow::Borrowed);
        }

        let value = self.scanner.take_while(|byte| is_word_byte(byte) || b".+-\\".contains(&byte));
        if value.is_empty() { Err(self.scanner.expected("a value")) } else { Ok(unescaped(value)) }
    }

    /// Parses the name after a `$`, and returns the value of that parameter.
    pub(super) fn parameter(&mut self) -> Result<&'q [u8]> {
        let name = self.scanner.word("the name of a parameter")?;
        let found = self.settings.parameters.iter().find(|(known, _)| *known == name);
        let (_, value) = found.ok_or_else(|| invalid(format!("No such parameter `{}`", quoted(name))))?;

        // Each use counts, because a short query can repeat a large parameter many times.
        self.parameter_bytes += value.len();
        if self.parameter_bytes > PARAMETER_BYTES_MAX {
            return Err(invalid(format!(
                "the parameters of a query have at most {PARAMETER_BYTES_MAX} bytes"
            )));
        }
        Ok(value)
    }
}

/// Combines several parts with `join`. Returns a single part as it is, and `None` if there is none.
fn joined(mut parts: Vec<Expression>, join: fn(Vec<Expression>) -> Expression) -> Operand {
    if parts.len() > 1 { Some(join(parts)) } else { parts.pop() }
}
