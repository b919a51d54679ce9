//! Parses paths.
//!
//! ```text
//! path      = "$" · segment…  |  segment…                       the first may also be a name or "*"
//! segment   = "." · (name | "*" | bracket)  |  ".." · (name | "*" | bracket)  |  bracket
//! bracket   = "[" · ("*" | quoted, … | integer, … | start:end:step | "?" · condition) · "]"
//! condition = test && test || test …
//! test      = "(" · condition · ")"  |  term  |  term · (== != < <= > >= =~) · term
//! term      = "@" · segment…  |  "$" · segment…  |  quoted  |  number  |  true  |  false  |  null
//! ```
//!
//! Spaces may separate these parts.

use super::filter::{Filter, IsWanted, Relation, Term};
use super::pattern::Pattern;
use super::{Path, Segment};
use crate::error::{ErrorReply, Stop};
use crate::json::{Budget, Json, Number};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::cmp::Ordering;

const PATH_BYTES_MAX: usize = 64 << 10;
/// The deepest nesting of parentheses, and of filters within filters. Each filter can descend through a whole document,
/// so these limits bound the stack of the evaluation.
const PARENTHESES_MAX: usize = 32;
const FILTERS_MAX: usize = 4;
/// The number of characters of a path that an error quotes.
const QUOTED_CHARS_MAX: usize = 24;

/// The operators that compare by order. An operator precedes those that are its prefix.
const ORDERS: [(&str, IsWanted); 4] =
    [(">=", Ordering::is_ge), (">", Ordering::is_gt), ("<=", Ordering::is_le), ("<", Ordering::is_lt)];

/// Parses a path into a JSON document. It is a legacy path unless it is `$`, or begins with `$.` or `$[`.
pub(super) fn parse_path<'p>(text: &'p [u8], budget: &Budget) -> Result<Path<'p>, Stop> {
    if text.len() > PATH_BYTES_MAX {
        return Err(ErrorReply::new(format!("ERR a path has at most {PATH_BYTES_MAX} bytes")).into());
    }
    let text = str::from_utf8(text).map_err(|_| ErrorReply::new("ERR the path is not valid UTF-8"))?;
    budget.step(text.len())?;
    if text == "." {
        return Ok(Path::root());
    }

    let after_root = text.strip_prefix('$').filter(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
    let mut parser = Parser { text, rest: after_root.unwrap_or(text), budget, parentheses: 0, filters: 0 };
    let segments = parser.segments()?;

    let is_legacy = after_root.is_none();
    if !parser.rest.is_empty() || is_legacy && segments.is_empty() {
        return Err(parser.expected("a name, `.` or `[`"));
    }
    Ok(Path { text, is_legacy, segments })
}

fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || !char.is_ascii() || "-_`~+#%$^/:".contains(char)
}

struct Parser<'p, 'b> {
    text: &'p str,
    rest: &'p str,
    budget: &'b Budget,
    parentheses: usize,
    filters: usize,
}

impl<'p> Parser<'p, '_> {
    /// Returns the syntax error for a path that lacks `what` at the current position.
    fn expected(&self, what: &str) -> Stop {
        let position = self.text.len() - self.rest.len();
        let found: String = self.rest.chars().take(QUOTED_CHARS_MAX).flat_map(char::escape_debug).collect();
        let found = if found.is_empty() { "the end".to_owned() } else { format!("`{found}`") };
        ErrorReply::new(format!(
            "ERR invalid or unsupported path: expected {what} at position {position}, found {found}"
        ))
        .into()
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start_matches(' ');
    }

    /// Consumes `token` if it comes next.
    fn accept(&mut self, token: &str) -> bool {
        self.skip_spaces();
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn expect(&mut self, token: &str) -> Result<(), Stop> {
        if self.accept(token) { Ok(()) } else { Err(self.expected(&format!("`{token}`"))) }
    }

    fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> &'p str {
        self.skip_spaces();
        let length = self.rest.find(|char| !is_wanted(char)).unwrap_or(self.rest.len());
        let taken = &self.rest[..length];
        self.rest = &self.rest[length..];
        taken
    }

    /// Parses consecutive segments of a path, such as `.a[0]..b`, and stops at the first text that begins none.
    fn segments(&mut self) -> Result<Vec<Segment<'p>>, Stop> {
        // The first segment needs no dot before it, as in the legacy path `a.b`.
        let mut segments = Vec::from_iter(self.selector()?);
        loop {
            self.budget.allocate(2 * size_of::<Segment<'_>>())?;
            if self.accept("[") {
                segments.push(self.bracket()?);
                continue;
            }

            if self.accept("..") {
                segments.push(Segment::Descendants);
            } else if !self.accept(".") {
                return Ok(segments);
            }
            segments.push(self.selector()?.ok_or_else(|| self.expected("a name, `*` or `[`"))?);
        }
    }

    /// Parses what may follow a dot, if it comes next.
    fn selector(&mut self) -> Result<Option<Segment<'p>>, Stop> {
        if self.accept("*") {
            return Ok(Some(Segment::Children));
        }
        if self.accept("[") {
            return self.bracket().map(Some);
        }
        let name = self.take_while(is_name_char);
        Ok((!name.is_empty()).then(|| Segment::Names(vec![name.into()])))
    }

    /// Parses a segment after its `[`, including the `]`: `*`, a filter, quoted names, indexes or a slice.
    fn bracket(&mut self) -> Result<Segment<'p>, Stop> {
        let segment = if self.accept("*") {
            Segment::Children
        } else if self.accept("?") {
            Segment::Filter(self.filter()?)
        } else if let Some(first) = self.quoted()? {
            let mut names = vec![first];
            while self.accept(",") {
                names.push(self.quoted()?.ok_or_else(|| self.expected("a quoted name"))?);
            }
            Segment::Names(names)
        } else {
            self.indexes_or_slice()?
        };

        self.expect("]")?;
        Ok(segment)
    }

    /// Parses `index, …` or `start:end:step` inside a bracket. Each part of a slice may be omitted.
    fn indexes_or_slice(&mut self) -> Result<Segment<'p>, Stop> {
        let first = self.integer();
        if self.accept(":") {
            let end = self.integer().unwrap_or(i64::MAX);
            let step = if self.accept(":") { self.integer().unwrap_or(1) } else { 1 };
            let step = usize::try_from(step).ok().filter(|step| *step > 0);
            let step = step.ok_or_else(|| self.expected("a positive step before this place"))?;
            return Ok(Segment::Slice { start: first.unwrap_or(0), end, step });
        }

        let first = first.ok_or_else(|| self.expected("an index, a slice, a quoted name, `*` or `?`"))?;
        let mut indexes = SmallVec::from([first]);
        while self.accept(",") {
            indexes.push(self.integer().ok_or_else(|| self.expected("an index"))?);
        }
        Ok(Segment::Indexes(indexes))
    }

    /// Parses an integer if one comes next. One that is too large is beyond the end of every array.
    fn integer(&mut self) -> Option<i64> {
        let before = self.rest;
        let sign = if self.accept("-") { -1 } else { 1 };
        let digits = self.take_while(|char| char.is_ascii_digit());
        if digits.is_empty() {
            self.rest = before;
            return None;
        }
        Some(sign * digits.parse().unwrap_or(i64::MAX))
    }

    /// Parses a string in single or double quotes, if one comes next. A backslash may escape only that quote or a
    /// backslash. A string without escapes is borrowed from the path.
    fn quoted(&mut self) -> Result<Option<Cow<'p, str>>, Stop> {
        let Some(quote) = ["'", "\""].into_iter().find(|quote| self.accept(quote)) else { return Ok(None) };

        let mut text = Cow::Borrowed("");
        loop {
            let length =
                self.rest.find(|char| char == '\\' || quote.starts_with(char)).unwrap_or(self.rest.len());
            text += &self.rest[..length];
            self.rest = &self.rest[length..];
            if let Some(rest) = self.rest.strip_prefix(quote) {
                self.rest = rest;
                return Ok(Some(text));
            }

            let Some(escaped) = self.rest.get(1..2).filter(|char| [quote, "\\"].contains(char)) else {
                return Err(self.expected("the closing quote, or a backslash before a quote or a backslash"));
            };
            text += escaped;
            self.rest = &self.rest[2..];
        }
    }

    /// Parses the condition after `[?`. Fails if filters are nested too deeply.
    fn filter(&mut self) -> Result<Filter<'p>, Stop> {
        if self.filters == FILTERS_MAX {
            return Err(ErrorReply::new(format!("ERR a path can nest at most {FILTERS_MAX} filters")).into());
        }
        self.filters += 1;
        let filter = self.condition()?;
        self.filters -= 1;
        Ok(filter)
    }

    fn condition(&mut self) -> Result<Filter<'p>, Stop> {
        self.joined("||", Filter::Any, |parser| parser.joined("&&", Filter::All, Parser::test))
    }

    /// Parses one or more operands with `operator` between them, and combines them with `join`. A single operand is
    /// returned as it is.
    fn joined(
        &mut self,
        operator: &str,
        join: fn(Vec<Filter<'p>>) -> Filter<'p>,
        operand: fn(&mut Self) -> Result<Filter<'p>, Stop>,
    ) -> Result<Filter<'p>, Stop> {
        let first = operand(self)?;
        if !self.accept(operator) {
            return Ok(first);
        }

        let mut operands = vec![first, operand(self)?];
        while self.accept(operator) {
            operands.push(operand(self)?);
        }
        Ok(join(operands))
    }

    /// Parses one operand of `&&` in a filter: a condition in parentheses, a comparison, or a single term, which tests
    /// for existence.
    fn test(&mut self) -> Result<Filter<'p>, Stop> {
        self.budget.allocate(2 * size_of::<Filter<'_>>())?;
        if self.accept("(") {
            return self.parenthesized();
        }

        let left = self.term()?;
        if self.accept("==") {
            return Ok(Filter::Compares(left, Relation::Equal, self.term()?));
        }
        if self.accept("!=") {
            return Ok(Filter::Differs(left, self.term()?));
        }
        if self.accept("=~") {
            // A literal expression is compiled once, here. One that a path selects is compiled at each evaluation.
            return Ok(match self.term()? {
                Term::Literal(Json::String(text)) => {
                    Filter::Matches(left, Pattern::compile(&text, self.budget)?)
                }
                patterns => Filter::MatchesSelected(left, patterns),
            });
        }

        match ORDERS.into_iter().find(|(operator, _)| self.accept(operator)) {
            Some((_, is_wanted)) => Ok(Filter::Compares(left, Relation::Ordered(is_wanted), self.term()?)),
            None => Ok(Filter::Exists(left)),
        }
    }

    /// Parses a condition after its `(`, including the `)`. Fails if parentheses are nested too deeply.
    fn parenthesized(&mut self) -> Result<Filter<'p>, Stop> {
        if self.parentheses == PARENTHESES_MAX {
            return Err(ErrorReply::new(format!(
                "ERR a path can nest at most {PARENTHESES_MAX} parentheses"
            ))
            .into());
        }
        self.parentheses += 1;
        let filter = self.condition()?;
        self.parentheses -= 1;

        self.expect(")")?;
        Ok(filter)
    }

    /// Parses one side of a comparison in a filter: a path from `@` or `$`, or a literal.
    fn term(&mut self) -> Result<Term<'p>, Stop> {
        if self.accept("@") {
            return self.segments().map(Term::Current);
        }
        if self.accept("$") {
            return self.segments().map(Term::Root);
        }
        if let Some(text) = self.quoted()? {
            return Ok(Term::Literal(Json::String(text)));
        }

        let before = self.rest;
        let literal = match self.take_while(|char| char.is_ascii_alphanumeric() || "+-.".contains(char)) {
            "true" => Some(Json::Boolean(true)),
            "false" => Some(Json::Boolean(false)),
            "null" => Some(Json::Null),
            word => number(word).map(Json::Number),
        };
        literal.map(Term::Literal).ok_or_else(|| {
            // Go back, so that the error points at the start of the word.
            self.rest = before;
            self.expected("`@`, `$`, a string, a number, true, false or null")
        })
    }
}

fn number(word: &str) -> Option<Number> {
    if let Ok(integer) = word.parse() {
        return Some(Number::Integer(integer));
    }
    if let Ok(large) = word.parse() {
        return Some(Number::Large(large));
    }
    word.parse().ok().filter(|float: &f64| float.is_finite()).map(Number::Float)
}
