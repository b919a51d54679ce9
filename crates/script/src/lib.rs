//! Redis' Lua scripts as a library: an [`Interpreter`] runs a [`Script`] and calls a [`Host`] for
//! each command.
//!
//! Scripts have the same globals, libraries, replies and error texts as in Redis 7. Their costs are
//! limited: instructions, memory, nesting, and the time that the host allows. Nothing here depends
//! on a clock, a socket or a file.

mod cache;
mod functions;
mod hook;
mod host;
mod interpreter;
mod library;
mod meter;
mod number;
mod pattern;
mod raise;
mod recent;
mod registered;
mod reply;
mod sandbox;
mod script;
mod stack;
mod wrappers;

pub use cache::{HashedText, Scripts};
pub use functions::FunctionLibrary;
pub use host::{Call, Ended, Host, LogLevel};
pub use interpreter::{Interpreter, Limits};
pub use registered::FunctionInfo;
pub use script::{Digest, Script, ScriptFlags, sha1_hex};
