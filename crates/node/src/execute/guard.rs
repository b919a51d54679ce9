//! Access control for scripts. A script runs on the node that has its keys, under the rules of its caller.
//! The server interprets the rules.

use crate::namespaces::Table;
use crate::session::Request;
use bytes::Bytes;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply, bound_to};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

/// The maximum number of compiled rule sets that are cached.
const GUARDS_MAX: usize = 64;

/// The permissions of a script's commands.
pub trait ScriptGuard: Send + Sync {
    /// Refuses a command that the caller may not run, and records the denial.
    fn check(&self, command: &'static CommandSpec, words: Args<'_>) -> Result<(), ErrorReply>;

    /// Whether the caller may run a command.
    fn allows(&self, command: &'static CommandSpec, words: Args<'_>) -> bool;

    /// Removes the keys from a reply that the caller may not see.
    fn filter(&self, command: &'static CommandSpec, reply: Reply) -> Reply;
}

/// Compiles rules for a namespace, which is given by its name.
type Compile = dyn Fn(&[u8], &str) -> Result<Arc<dyn ScriptGuard>, ErrorReply> + Send + Sync;

/// Cached guards by rules and namespace id, newest last.
type Made = VecDeque<(Bytes, u16, Arc<dyn ScriptGuard>)>;

/// The guards of a node's scripts.
#[derive(Default)]
pub(crate) struct Guards {
    compile: OnceLock<(Box<Compile>, Arc<Table>)>,
    made: Mutex<Made>,
}

impl Guards {
    /// Sets how the rules are compiled. Only the first call counts.
    pub(crate) fn compile_with(
        &self,
        table: Arc<Table>,
        compile: impl Fn(&[u8], &str) -> Result<Arc<dyn ScriptGuard>, ErrorReply> + Send + Sync + 'static,
    ) {
        let _ = self.compile.set((Box::new(compile), table));
    }

    /// Returns the guard for these rules, or `None` if the script is unrestricted.
    pub(super) fn of(
        &self,
        rules: Option<&[u8]>,
        namespace: NamespaceId,
    ) -> Result<Option<Arc<dyn ScriptGuard>>, ErrorReply> {
        let Some(rules) = rules else { return Ok(None) };
        let is_made = |made: &&(Bytes, u16, _)| made.0 == rules && made.1 == namespace.id();
        if let Some((_, _, guard)) = self.made.lock().iter().find(is_made) {
            return Ok(Some(Arc::clone(guard)));
        }
        let refused = || ErrorReply::new("ERR this node can't check the rights of scripts");
        let (compile, table) = self.compile.get().ok_or_else(refused)?;
        let name = table.get(namespace.id()).ok_or_else(refused)?.name();
        let guard = compile(rules, &name)?;
        let mut made = self.made.lock();
        if made.len() == GUARDS_MAX {
            made.pop_front();
        }
        made.push_back((Bytes::copy_from_slice(rules), namespace.id(), Arc::clone(&guard)));
        Ok(Some(guard))
    }
}

/// The script requests of a restricted user, rewritten to carry the user's rules.
pub(crate) struct Bound<'r>(Vec<(usize, &'static CommandSpec, Vec<&'r [u8]>)>);

impl<'r> Bound<'r> {
    /// Returns `None` if no request needs rewriting.
    pub(crate) fn of(rules: Option<&'r Bytes>, requests: &[Request<'r>]) -> Option<Bound<'r>> {
        let rules = rules?;
        let bound = |(at, request): (usize, &Request<'r>)| {
            bound_to(rules, request.spec, request.args).map(|(spec, words)| (at, spec, words))
        };
        let bound: Vec<_> = requests.iter().enumerate().filter_map(bound).collect();
        (!bound.is_empty()).then_some(Bound(bound))
    }

    /// Returns `requests` with the rewritten ones substituted.
    pub(crate) fn requests<'b>(&'b self, requests: &[Request<'b>]) -> Vec<Request<'b>> {
        let mut all = requests.to_vec();
        for (at, spec, words) in &self.0 {
            if let Some(request) = all.get_mut(*at) {
                *request = Request { spec, args: Args::new(words), ..*request };
            }
        }
        all
    }
}
