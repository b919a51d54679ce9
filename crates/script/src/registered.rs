//! Functions that a library has registered.

use crate::script::ScriptFlags;
use mlua::RegistryKey;

/// A function that a library has registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FunctionInfo {
    /// The name for `FCALL`.
    pub name: String,
    /// The description given by the library.
    pub description: Option<String>,
    /// The function's flags.
    pub flags: ScriptFlags,
}

/// A function together with its value in the registry of a Lua state.
pub(crate) struct RegisteredFunction {
    pub(crate) info: FunctionInfo,
    pub(crate) function: RegistryKey,
}
