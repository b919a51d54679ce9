//! The code that script commands run: scripts, found by text or digest, and functions, found by name.

use super::guard::Guards;
use crate::functions::Functions;
use bytes::Bytes;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Args, ErrorReply, Reply, ScriptName, SessionCommand};
use kvorum_script::{
    Call, Digest, Ended, FunctionLibrary, HashedText, Host, Interpreter, Limits, Script, Scripts,
};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::sync::{Arc, OnceLock};

thread_local! {
    /// A Lua state belongs to one thread.
    pub(crate) static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new(Limits::default()));
}

/// A function that executes a command of the server for a script, or returns `None` if scripts may not call it.
type ServerCommands = dyn Fn(NamespaceId, SessionCommand, Args<'_>) -> Option<Reply> + Send + Sync;

/// The scripts and functions that a node knows.
pub struct CodeRegistry {
    /// The scripts that clients have sent.
    pub scripts: Mutex<Scripts>,
    pub functions: Functions,
    /// The compiled ACL rules that restrict what scripts may do.
    pub guards: Guards,
    pub server_commands: OnceLock<Box<ServerCommands>>,
}

/// A script or a function.
#[derive(Debug, Clone)]
pub(crate) enum Code {
    Script(Arc<Script>),
    Function { library: Arc<FunctionLibrary>, name: Arc<str> },
}

impl CodeRegistry {
    /// Creates an empty script cache of at most `script_bytes_max` bytes.
    pub(crate) fn new(script_bytes_max: usize, functions: Functions) -> CodeRegistry {
        let scripts = Mutex::new(Scripts::new(script_bytes_max));
        CodeRegistry { scripts, functions, guards: Guards::default(), server_commands: OnceLock::new() }
    }

    /// Finds a script or function. A script that is given as text is cached if it compiles.
    pub(crate) fn find(&self, name: ScriptName<'_>) -> Result<Code, ErrorReply> {
        if let ScriptName::Function(name) = name {
            let found = self.functions.find(name);
            let (library, name) = found.ok_or_else(|| ErrorReply::new("ERR Function not found"))?;
            return Ok(Code::Function { library, name });
        }
        find_script(&self.scripts, name).map(Code::Script)
    }
}

/// Finds a script. A script that is given as text is cached if it compiles.
pub fn find_script(scripts: &Mutex<Scripts>, name: ScriptName<'_>) -> Result<Arc<Script>, ErrorReply> {
    let cached = match name {
        ScriptName::Text(text) => {
            let text = HashedText::new(text);
            scripts.lock().get_by_text(text)
        }
        ScriptName::Digest(digest) => Digest::parse(digest).and_then(|digest| scripts.lock().get(&digest)),
        ScriptName::Function(_) => None,
    };
    if let Some(script) = cached {
        return Ok(script);
    }

    let ScriptName::Text(text) = name else {
        return Err(ErrorReply::new("NOSCRIPT No matching script. Please use EVAL."));
    };
    let script = Arc::new(Script::new(Bytes::copy_from_slice(text))?);
    INTERPRETER.with_borrow_mut(|interpreter| interpreter.check(&script))?;
    scripts.lock().insert(Arc::clone(&script));
    Ok(script)
}

impl Code {
    pub(crate) fn run(
        &self,
        interpreter: &mut Interpreter,
        call: &Call<'_>,
        host: &mut dyn Host,
    ) -> Result<Reply, Ended> {
        match self {
            Code::Script(script) => interpreter.run(script, call, host),
            Code::Function { library, name } => interpreter.call_function(library, name, call, host),
        }
    }

    /// Returns the script's digest or the function's name, and whether it is a function.
    pub(crate) fn name(&self) -> (String, bool) {
        match self {
            Code::Script(script) => (script.digest().to_string(), false),
            Code::Function { name, .. } => (name.to_string(), true),
        }
    }
}
