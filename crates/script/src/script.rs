//! A script's text, its digest, and the flags of its first line.

use bytes::Bytes;
use kvorum_model::{ErrorReply, Invariant};
use sha1::{Digest as _, Sha1};
use std::fmt;

const DIGEST_BYTES: usize = 40;

/// The SHA-1 of a script's text in lower-case hexadecimal digits, by which `EVALSHA` names it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Digest([u8; DIGEST_BYTES]);

impl Digest {
    /// Computes the digest of `text`.
    pub fn of(text: &[u8]) -> Digest {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut hex = [0; DIGEST_BYTES];
        for (byte, pair) in Sha1::digest(text).iter().zip(hex.as_chunks_mut::<2>().0) {
            for (shift, digit) in [4, 0].into_iter().zip(pair) {
                *digit = DIGITS.get(usize::from(byte >> shift & 0xf)).copied().unwrap_or_default();
            }
        }
        Digest(hex)
    }

    /// Parses a digest sent by a client, ignoring case. Returns `None` if it is malformed, in which case
    /// `EVALSHA` replies with `NOSCRIPT`.
    pub fn parse(text: &[u8]) -> Option<Digest> {
        let mut hex: [u8; DIGEST_BYTES] = text.try_into().ok()?;
        hex.make_ascii_lowercase();
        // Without an early exit, the compiler checks many digits at once.
        let is_valid = hex.iter().fold(true, |is_valid, digit| is_valid & digit.is_ascii_hexdigit());
        is_valid.then_some(Digest(hex))
    }

    /// Returns the hexadecimal digits.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The SHA-1 of any bytes, as `redis.sha1hex` returns it.
pub fn sha1_hex(bytes: &[u8]) -> String {
    Digest::of(bytes).as_str().to_owned()
}

/// The flags that a script declares in its first line: `#!lua flags=no-writes,allow-stale`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScriptFlags {
    /// The script has no `#!lua` line. Redis then decides what is allowed from the commands that the script
    /// calls.
    pub undeclared: bool,
    /// The script writes nothing.
    pub no_writes: bool,
    /// The script may run when the memory limit has been reached.
    pub allow_oom: bool,
    /// The script may run on a stale replica.
    pub allow_stale: bool,
    /// The script may not run in a cluster.
    pub no_cluster: bool,
    /// The script may use keys of several slots.
    pub allow_cross_slot_keys: bool,
}

impl ScriptFlags {
    /// Returns the names of the flags that are set, as spelled in a script or library.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.no_writes, "no-writes"),
            (self.allow_oom, "allow-oom"),
            (self.allow_stale, "allow-stale"),
            (self.no_cluster, "no-cluster"),
            (self.allow_cross_slot_keys, "allow-cross-slot-keys"),
        ];
        all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name)
    }

    /// Sets the flag with this name. Returns `false` if the name is unknown.
    pub(crate) fn set(&mut self, name: &[u8]) -> bool {
        let flag = match name {
            b"no-writes" => &mut self.no_writes,
            b"allow-oom" => &mut self.allow_oom,
            b"allow-stale" => &mut self.allow_stale,
            b"no-cluster" => &mut self.no_cluster,
            b"allow-cross-slot-keys" => &mut self.allow_cross_slot_keys,
            _ => return false,
        };
        *flag = true;
        true
    }
}

/// A script's text with the flags of its first line. [`Interpreter::check`](crate::Interpreter::check) finds out whether the text compiles.
#[derive(Debug, Clone)]
pub struct Script {
    text: Bytes,
    digest: Digest,
    flags: ScriptFlags,
    /// The offset of the Lua code. If there is a shebang line, it points at the newline that ends it, so that
    /// line numbers are preserved.
    lua_at: usize,
}

impl Script {
    /// Creates a script from the text passed to `EVAL` or `SCRIPT LOAD`. Fails if its shebang line is
    /// invalid.
    pub fn new(text: Bytes) -> Result<Script, ErrorReply> {
        let digest = Digest::of(&text);
        let (flags, lua_at) = first_line(&text)?;
        Ok(Script { text, digest, flags, lua_at })
    }

    /// Returns the full source code.
    pub fn text(&self) -> &Bytes {
        &self.text
    }

    /// Returns the digest of the full source code.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the flags declared in the first line.
    pub fn flags(&self) -> ScriptFlags {
        self.flags
    }

    /// Returns the Lua code to compile, without the shebang line.
    pub(crate) fn lua(&self) -> &[u8] {
        self.text.get(self.lua_at..).expect_or_default()
    }
}

/// Parses the shebang line, if there is one. Returns its flags and the offset of the Lua code.
fn first_line(text: &[u8]) -> Result<(ScriptFlags, usize), ErrorReply> {
    if !text.starts_with(b"#!") {
        return Ok((ScriptFlags { undeclared: true, ..ScriptFlags::default() }, 0));
    }

    let Some(end) = text.iter().position(|byte| *byte == b'\n') else {
        return Err(ErrorReply::new("ERR Invalid script shebang"));
    };

    let line = text.get(..end).expect_or_default();
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let shown = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let engine = words.next().unwrap_or_default();
    if engine != b"#!lua" {
        let engine = shown(engine);
        return Err(ErrorReply::new(format!("ERR Unexpected engine in script shebang: {engine}")));
    }

    let mut flags = ScriptFlags::default();
    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err(ErrorReply::new(format!("ERR Unknown lua shebang option: {}", shown(word))));
        };
        if names.is_empty() {
            continue;
        }

        for name in names.split(|byte| *byte == b',') {
            if !flags.set(name) {
                let name = shown(name);
                return Err(ErrorReply::new(format!("ERR Unexpected flag in script shebang: {name}")));
            }
        }
    }

    Ok((flags, end))
}
