//! A matcher for Lua patterns that counts its steps.
//!
//! A pattern such as `.-.-.-x` takes time polynomial in the length of the text, and Lua's own matcher checks
//! no limit while it runs. This matcher charges its steps to the script.

use crate::meter::Meter;
use crate::raise::Raised;

/// The maximum number of captures, the same as in Lua.
const CAPTURES_MAX: usize = 32;

/// The maximum recursion depth of the matcher.
const DEPTH_MAX: usize = 1_000;

/// The number of matching steps that accumulate before they are charged against the script's instruction
/// limit.
const CHARGED_STEPS: usize = 1_000;

/// A long set or back-reference counts as one more step for this many of its bytes.
const BYTES_PER_STEP: usize = 32;

const ESCAPE: u8 = b'%';

/// A capture in a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capture {
    /// A capture whose closing parenthesis has not been reached yet.
    Open(usize),
    /// A position capture, `()`.
    Place(usize),
    /// A substring, given by its start and end.
    Part(usize, usize),
}

pub(crate) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    depth: usize,
    steps: usize,
    meter: &'a Meter,
}

type Found = mlua::Result<Option<usize>>;

fn malformed<T>(text: &str) -> mlua::Result<T> {
    // The caller prefixes the script's position to the message, because the matcher has no access to the Lua
    // state.
    Err(Raised::text(text).into())
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(text: &'a [u8], pattern: &'a [u8], meter: &'a Meter) -> Matcher<'a> {
        Matcher { text, pattern, captures: Vec::new(), depth: 0, steps: 0, meter }
    }

    /// Returns the end of the match that begins at `start`, if there is one.
    pub(crate) fn at(&mut self, start: usize) -> Found {
        self.captures.clear();
        self.depth = 0;
        self.matches(start, 0)
    }

    /// Returns capture `index` (0-based) of the last match. If the pattern has no captures, index 0 is the
    /// whole match.
    pub(crate) fn capture(&self, index: usize, start: usize, end: usize) -> mlua::Result<Capture> {
        match self.captures.get(index) {
            Some(Capture::Open(_)) => malformed("unfinished capture"),
            Some(capture) => Ok(*capture),
            None if index == 0 => Ok(Capture::Part(start, end)),
            None => malformed("invalid capture index"),
        }
    }

    /// Number of captures of the last match.
    pub(crate) fn captures(&self) -> usize {
        self.captures.len()
    }

    /// Returns the pattern byte at `at`, or 0 past the end. A NUL byte in the pattern also ends it.
    fn pattern_byte(&self, at: usize) -> u8 {
        self.pattern.get(at).copied().unwrap_or(0)
    }

    fn step(&mut self) -> mlua::Result<()> {
        self.add_steps(1)
    }

    /// Counts the work of reading this many bytes within one step.
    fn charge_bytes(&mut self, bytes: usize) -> mlua::Result<()> {
        self.add_steps(bytes / BYTES_PER_STEP)
    }

    fn add_steps(&mut self, steps: usize) -> mlua::Result<()> {
        self.steps += steps;
        if self.steps >= CHARGED_STEPS {
            let steps = std::mem::take(&mut self.steps);
            self.meter.charge(steps as u64)?;
        }
        Ok(())
    }

    /// Matches the pattern from the offset `item` on against the text from `at` on, and returns the end of the match.
    fn matches(&mut self, at: usize, item: usize) -> Found {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return malformed("pattern too complex");
        }

        let found = self.match_items(at, item);
        self.depth -= 1;
        found
    }

    /// Matches the Lua pattern from the offset `item` on against the text from `at` on, and returns the end of the match,
    /// or `None` if there is none. Unlike [`Matcher::matches`], it does not check the recursion depth.
    fn match_items(&mut self, mut at: usize, mut item: usize) -> Found {
        loop {
            self.step()?;
            match (self.pattern_byte(item), self.pattern_byte(item + 1)) {
                (0, _) => return Ok(Some(at)),
                (b'(', b')') => return self.open(at, item + 2, Capture::Place(at)),
                (b'(', _) => return self.open(at, item + 1, Capture::Open(at)),
                (b')', _) => return self.close(at, item + 1),
                (b'$', 0) => return Ok((at == self.text.len()).then_some(at)),
                (ESCAPE, b'b') => match self.balanced(at, item + 2)? {
                    Some(end) => {
                        at = end;
                        item += 4;
                    }
                    None => return Ok(None),
                },
                (ESCAPE, b'f') => match self.frontier(at, item + 2)? {
                    Some(end) => item = end,
                    None => return Ok(None),
                },
                (ESCAPE, digit @ b'0'..=b'9') => match self.back_reference(at, digit)? {
                    Some(end) => {
                        at = end;
                        item += 2;
                    }
                    None => return Ok(None),
                },
                _ => {
                    // A class that matches one byte, and then its optional quantifier at `end`.
                    let end = self.class_end(item)?;
                    self.charge_bytes(end - item)?;

                    let fits = self.fits(at, item, end);
                    match self.pattern_byte(end) {
                        b'?' => {
                            if fits && let Some(found) = self.matches(at + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            item = end + 1;
                        }
                        b'*' => return self.greedy(at, item, end),
                        b'+' if fits => return self.greedy(at + 1, item, end),
                        b'-' => return self.lazy(at, item, end),
                        b'+' => return Ok(None),
                        _ if !fits => return Ok(None),
                        _ => {
                            at += 1;
                            item = end;
                        }
                    }
                }
            }
        }
    }

    /// Begins a capture and matches the pattern from `item` on against the text from `at` on. Removes the capture again
    /// if that fails, so that the caller can backtrack.
    fn open(&mut self, at: usize, item: usize, capture: Capture) -> Found {
        if self.captures.len() >= CAPTURES_MAX {
            return malformed("too many captures");
        }

        let level = self.captures.len();
        self.captures.push(capture);
        let found = self.matches(at, item)?;
        if found.is_none() {
            self.captures.truncate(level);
        }
        Ok(found)
    }

    /// Ends the innermost open capture at the text offset `at`, and matches the pattern from `item` on. Reopens the
    /// capture if that fails, so that the caller can backtrack.
    fn close(&mut self, at: usize, item: usize) -> Found {
        let open = self.captures.iter().rposition(|capture| matches!(capture, Capture::Open(_)));
        let Some((level, Capture::Open(start))) =
            open.and_then(|level| Some((level, *self.captures.get(level)?)))
        else {
            return malformed("invalid pattern capture");
        };

        self.set_capture(level, Capture::Part(start, at));
        let found = self.matches(at, item)?;
        if found.is_none() {
            self.set_capture(level, Capture::Open(start));
        }
        Ok(found)
    }

    fn set_capture(&mut self, level: usize, capture: Capture) {
        if let Some(place) = self.captures.get_mut(level) {
            *place = capture;
        }
    }

    /// Matches `%bxy`: from an `x` at the text offset `at` to the `y` that balances it. `item` is the offset of `x` in
    /// the pattern. Returns the text offset after the `y`.
    fn balanced(&mut self, at: usize, item: usize) -> Found {
        let open = self.pattern_byte(item);
        let close = self.pattern_byte(item + 1);
        if open == 0 || close == 0 {
            return malformed("unbalanced pattern");
        }
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }

        let mut depth = 1;
        for (place, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.step()?;
            if *byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(place + 1));
                }
            } else if *byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches `%f[set]`. Returns the end of the pattern item if the current byte is in the set and the
    /// previous one is not. `at` is an offset in the text, and `item` that of the set in the pattern. Beyond its ends,
    /// the text counts as NUL bytes.
    fn frontier(&mut self, at: usize, item: usize) -> Found {
        if self.pattern_byte(item) != b'[' {
            return malformed("missing '[' after '%f' in pattern");
        }

        let end = self.class_end(item)?;
        self.charge_bytes(end - item)?;

        let byte = |place: Option<usize>| place.and_then(|place| self.text.get(place)).copied().unwrap_or(0);
        let begins = !self.in_set(byte(at.checked_sub(1)), item, end - 1)
            && self.in_set(byte(Some(at)), item, end - 1);
        Ok(begins.then_some(end))
    }

    /// Matches a back-reference such as `%1`, the text of an earlier capture, at `at`. Returns the offset after it.
    fn back_reference(&mut self, at: usize, digit: u8) -> Found {
        let capture = digit.checked_sub(b'1').and_then(|level| self.captures.get(usize::from(level)));
        let captured = match capture {
            Some(Capture::Part(start, end)) => self.text.get(*start..*end),
            // Lua treats the length of a position capture as a huge number, so it never matches.
            Some(Capture::Place(_)) => return Ok(None),
            _ => return malformed("invalid capture index"),
        };

        let captured = captured.unwrap_or_default();
        let fits = self.text.get(at..).is_some_and(|rest| rest.starts_with(captured));
        self.charge_bytes(captured.len().min(self.text.len().saturating_sub(at)))?;
        Ok(fits.then_some(at + captured.len()))
    }

    /// Matches the character class at `item..end` of the pattern as many times as possible, then backtracks until the
    /// rest of the pattern matches. Returns the end of the whole match.
    fn greedy(&mut self, at: usize, item: usize, end: usize) -> Found {
        let mut count = 0;
        while self.fits(at + count, item, end) {
            self.step()?;
            self.charge_bytes(end - item)?;
            count += 1;
        }

        loop {
            if let Some(found) = self.matches(at + count, end + 1)? {
                return Ok(Some(found));
            }
            match count.checked_sub(1) {
                Some(fewer) => count = fewer,
                None => return Ok(None),
            }
        }
    }

    /// Matches the character class at `item..end` of the pattern as few times as are needed for the rest of the pattern
    /// to match. Returns the end of the whole match.
    fn lazy(&mut self, mut at: usize, item: usize, end: usize) -> Found {
        loop {
            if let Some(found) = self.matches(at, end + 1)? {
                return Ok(Some(found));
            }

            self.charge_bytes(end - item)?;
            if !self.fits(at, item, end) {
                return Ok(None);
            }
            at += 1;
        }
    }

    /// Returns the pattern offset after the single-character class that starts at `item`: an escape such as `%d`, a set
    /// in brackets, or one byte.
    fn class_end(&self, item: usize) -> mlua::Result<usize> {
        match self.pattern_byte(item) {
            ESCAPE if self.pattern_byte(item + 1) == 0 => malformed("malformed pattern (ends with '%')"),
            ESCAPE => Ok(item + 2),
            b'[' => {
                // The loop consumes a byte before it looks for `]`, so a `]` at the start is a member of the set.
                let mut at = item + 1 + usize::from(self.pattern_byte(item + 1) == b'^');
                loop {
                    match self.pattern_byte(at) {
                        0 => return malformed("malformed pattern (missing ']')"),
                        ESCAPE if self.pattern_byte(at + 1) != 0 => at += 2,
                        _ => at += 1,
                    }
                    if self.pattern_byte(at) == b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(item + 1),
        }
    }

    /// Returns whether the text byte at `at` matches the character class from `item` to `end`.
    fn fits(&self, at: usize, item: usize, end: usize) -> bool {
        let Some(byte) = self.text.get(at).copied() else { return false };
        match self.pattern_byte(item) {
            b'.' => true,
            ESCAPE => in_class(byte, self.pattern_byte(item + 1)),
            b'[' => self.in_set(byte, item, end - 1),
            exact => exact == byte,
        }
    }

    /// Returns whether `byte` matches the set whose brackets are at the pattern offsets `item` and `last`. A set holds
    /// classes such as `%d`, ranges such as `a-z` and single bytes, and a leading `^` inverts it.
    fn in_set(&self, byte: u8, item: usize, last: usize) -> bool {
        let inverted = self.pattern_byte(item + 1) == b'^';
        let mut at = item + 1 + usize::from(inverted);

        while at < last {
            let pattern_byte = self.pattern_byte(at);
            if pattern_byte == ESCAPE {
                if in_class(byte, self.pattern_byte(at + 1)) {
                    return !inverted;
                }
                at += 2;
            } else if self.pattern_byte(at + 1) == b'-' && at + 2 < last {
                if (pattern_byte..=self.pattern_byte(at + 2)).contains(&byte) {
                    return !inverted;
                }
                at += 3;
            } else if pattern_byte == byte {
                return !inverted;
            } else {
                at += 1;
            }
        }
        inverted
    }
}

/// Returns whether `byte` belongs to a class such as `%a` or `%d`. An upper-case letter negates the class.
fn in_class(byte: u8, class: u8) -> bool {
    let fits = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        // Any other escaped byte, as in `%.`, stands for itself.
        _ => return class == byte,
    };
    fits != class.is_ascii_uppercase()
}
