//! Decodes JSON into Lua values, with the same leniency and error messages as Lua CJSON.

use crate::library::json_config::Config;
use crate::meter::Meter;
use crate::number::leading;
use crate::raise::error_at;
use mlua::{Lua, Value};

enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Wrong(&'static str),
}

impl Token {
    /// Returns the token's name in error messages.
    fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Wrong(what) => what,
        }
    }
}

pub(crate) struct Reader<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
    /// The offset of the last token, or of the error within it.
    token_at: usize,
    depth: i32,
    config: &'a Config,
    meter: &'a Meter,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(lua: &'a Lua, text: &'a [u8], config: &'a Config, meter: &'a Meter) -> Reader<'a> {
        Reader { lua, text, at: 0, token_at: 0, depth: 0, config, meter }
    }

    /// Parses the input, which must contain exactly one value.
    pub(crate) fn document(&mut self) -> mlua::Result<Value> {
        // JSON begins with an ASCII character, so in UTF-16 or UTF-32 one of its first two bytes is zero.
        if self.text.len() >= 2 && self.text.iter().take(2).any(|byte| *byte == 0) {
            return Err(error_at(self.lua, "JSON parser does not support UTF-16 or UTF-32"));
        }
        let first = self.token();
        let value = self.value(first)?;
        match self.token() {
            Token::End => Ok(value),
            other => self.expected("the end", &other),
        }
    }

    /// Returns the byte at `at`, or 0 past the end. A NUL byte in the input also ends it.
    fn byte(&self, at: usize) -> u8 {
        self.text.get(at).copied().unwrap_or(0)
    }

    fn expected<T>(&self, what: &str, found: &Token) -> mlua::Result<T> {
        let found = found.name();
        let character = self.token_at + 1;
        Err(error_at(self.lua, format!("Expected {what} but found {found} at character {character}")))
    }

    /// Counts one more level of nesting, and fails if that exceeds the configured maximum.
    fn enter_nested(&mut self) -> mlua::Result<()> {
        self.depth += 1;
        if self.depth > self.config.decode_depth_max.get() {
            let depth = self.depth;
            let at = self.at;
            let text = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(error_at(self.lua, text));
        }
        Ok(())
    }

    /// Parses the JSON value that begins with `token`, which has been consumed, into a Lua value.
    fn value(&mut self, token: Token) -> mlua::Result<Value> {
        self.meter.charge(1)?;
        match token {
            Token::String(text) => self.lua.create_string(text).map(Value::String),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Boolean(truth) => Ok(Value::Boolean(truth)),
            Token::Null => Ok(Value::NULL),
            Token::ObjectBegin => self.object(),
            Token::ArrayBegin => self.array(),
            other => self.expected("value", &other),
        }
    }

    /// Parses the rest of a JSON object, after its `{`, into a Lua table.
    fn object(&mut self) -> mlua::Result<Value> {
        self.enter_nested()?;
        let table = self.lua.create_table()?;
        let mut token = self.token();
        if !matches!(token, Token::ObjectEnd) {
            loop {
                let key = match token {
                    Token::String(key) => self.lua.create_string(key)?,
                    other => return self.expected("object key string", &other),
                };
                let colon = self.token();
                if !matches!(colon, Token::Colon) {
                    return self.expected("colon", &colon);
                }
                let first = self.token();
                table.raw_set(key, self.value(first)?)?;
                match self.token() {
                    Token::ObjectEnd => break,
                    Token::Comma => token = self.token(),
                    other => return self.expected("comma or object end", &other),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    /// Parses the rest of a JSON array, after its `[`, into a Lua table.
    fn array(&mut self) -> mlua::Result<Value> {
        self.enter_nested()?;
        let table = self.lua.create_table()?;
        let mut token = self.token();
        if !matches!(token, Token::ArrayEnd) {
            for place in 1.. {
                table.raw_set(place, self.value(token)?)?;
                match self.token() {
                    Token::ArrayEnd => break,
                    Token::Comma => token = self.token(),
                    other => return self.expected("comma or array end", &other),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    /// Skips whitespace and consumes the next JSON token. Invalid input gives `Token::Wrong`. Numbers that only C
    /// accepts, such as `inf` or `0x10`, are read if the settings allow them.
    fn token(&mut self) -> Token {
        while matches!(self.byte(self.at), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_at = self.at;
        let rest = self.text.get(self.at..).unwrap_or_default();
        let (token, length) = match self.byte(self.at) {
            0 => return Token::End,
            b'{' => (Token::ObjectBegin, 1),
            b'}' => (Token::ObjectEnd, 1),
            b'[' => (Token::ArrayBegin, 1),
            b']' => (Token::ArrayEnd, 1),
            b',' => (Token::Comma, 1),
            b':' => (Token::Colon, 1),
            b'"' => return self.string(),
            b'-' | b'0'..=b'9' if !self.config.reads_invalid.get() && is_invalid_json_number(rest) => {
                return Token::Wrong("invalid number");
            }
            b'-' | b'0'..=b'9' => return self.number(),
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            b'f' | b'i' | b'I' | b'n' | b'N' | b't' | b'+'
                if self.config.reads_invalid.get() && is_invalid_json_number(rest) =>
            {
                return self.number();
            }
            _ => return Token::Wrong("invalid token"),
        };
        self.at += length;
        token
    }

    /// Consumes a number, in any form that C's `strtod` accepts.
    fn number(&mut self) -> Token {
        match leading(self.text.get(self.at..).unwrap_or_default()) {
            Some((number, length)) => {
                self.at += length;
                Token::Number(number)
            }
            None => Token::Wrong("invalid number"),
        }
    }

    /// Returns an error token, and records the current offset as its position.
    fn wrong(&mut self, what: &'static str) -> Token {
        self.token_at = self.at;
        Token::Wrong(what)
    }

    /// Consumes the JSON string whose opening quote is the next byte, and decodes its escapes. A malformed one gives
    /// `Token::Wrong`.
    fn string(&mut self) -> Token {
        self.at += 1;
        let mut text = Vec::new();
        loop {
            match self.byte(self.at) {
                b'"' => break,
                0 => return self.wrong("unexpected end of string"),
                b'\\' => {
                    let plain = match self.byte(self.at + 1) {
                        b'u' => match self.unicode_escape(&mut text) {
                            Some(length) => {
                                self.at += length;
                                continue;
                            }
                            None => return self.wrong("invalid unicode escape code"),
                        },
                        same @ (b'"' | b'\\' | b'/') => same,
                        b'b' => 0x08,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 0x0c,
                        b'r' => b'\r',
                        _ => return self.wrong("invalid escape code"),
                    };
                    text.push(plain);
                    self.at += 2;
                }
                other => {
                    text.push(other);
                    self.at += 1;
                }
            }
        }
        self.at += 1;
        Token::String(text)
    }

    /// Decodes a `\uXXXX` escape or a surrogate pair of them, appends the character to `text`, and returns
    /// the length of the escape. Returns `None` if it is malformed.
    fn unicode_escape(&self, text: &mut Vec<u8>) -> Option<usize> {
        let code_unit_at = |at: usize| {
            let digits = self.text.get(at + 2..at + 6)?;
            digits.iter().try_fold(0, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)?))
        };
        let first = code_unit_at(self.at)?;
        let (code, length) = match first {
            // A high surrogate, which must be followed by the escape of a low one.
            0xD800..0xDC00 => {
                let next = self.at + 6;
                let second = code_unit_at(next).filter(|second| (0xDC00..0xE000).contains(second))?;
                if self.byte(next) != b'\\' || self.byte(next + 1) != b'u' {
                    return None;
                }
                (((first & 0x3FF) << 10 | (second & 0x3FF)) + 0x1_0000, 12)
            }
            _ => (first, 6),
        };
        // `from_u32` rejects an unpaired low surrogate.
        text.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
        Some(length)
    }
}

/// Returns whether the text starts with a number that C accepts but JSON does not, such as `+1`, `0x10`,
/// `007`, `inf` or `nan`.
fn is_invalid_json_number(text: &[u8]) -> bool {
    if text.first() == Some(&b'+') {
        return true;
    }
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    match digits {
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        // Any other digit begins an ordinary number, and no lower byte can begin `inf` or `nan`.
        [first, ..] if *first <= b'9' => false,
        _ => digits
            .get(..3)
            .is_some_and(|word| word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan")),
    }
}
