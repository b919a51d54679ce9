//! Access control for scripts. A script runs on the node that has its keys, under the rules of its caller.
//! The server interprets the rules.

use crate::namespaces::Table;
use bytes::Bytes;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply};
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

    /// Whether the caller may see a key in the reply to `SCAN` or `KEYS`.
    fn may_see(&self, command: &'static CommandSpec, key: &[u8]) -> bool;

    /// Removes the keys from a reply that the caller may not see.
    fn filter(&self, command: &'static CommandSpec, reply: Reply) -> Reply;
}

/// A function that compiles a user's ACL rules into a permission check for scripts. Its second argument is
/// the name of the namespace.
type Compile = dyn Fn(&[u8], &str) -> Result<Arc<dyn ScriptGuard>, ErrorReply> + Send + Sync;

/// The compiled permission checks for scripts, each with its ACL rules and namespace id, newest last.
type GuardCache = VecDeque<(Bytes, u16, Arc<dyn ScriptGuard>)>;

/// Compiles and caches the ACL rules that restrict the commands of a node's scripts.
#[derive(Default)]
pub struct Guards {
    compile: OnceLock<(Box<Compile>, Arc<Table>)>,
    cache: Mutex<GuardCache>,
}

impl Guards {
    /// Sets the function that compiles ACL rules into permission checks for scripts. Only the first call has
    /// an effect.
    pub fn compile_with(
        &self,
        table: Arc<Table>,
        compile: impl Fn(&[u8], &str) -> Result<Arc<dyn ScriptGuard>, ErrorReply> + Send + Sync + 'static,
    ) {
        let _ = self.compile.set((Box::new(compile), table));
    }

    /// Returns the guard for these rules, or `None` if the script is unrestricted. A guard checks a script's commands
    /// against the ACL rules of its caller. It is compiled on first use and cached.
    pub(crate) fn of(
        &self,
        rules: Option<&[u8]>,
        namespace: NamespaceId,
    ) -> Result<Option<Arc<dyn ScriptGuard>>, ErrorReply> {
        let Some(rules) = rules else { return Ok(None) };

        let is_match = |entry: &&(Bytes, u16, _)| {
            let (cached_rules, namespace_id, _) = *entry;
            *cached_rules == rules && *namespace_id == namespace.id()
        };
        if let Some((_, _, guard)) = self.cache.lock().iter().find(is_match) {
            return Ok(Some(Arc::clone(guard)));
        }

        let refused = || ErrorReply::unsupported("ERR this node cannot check the permissions of scripts");
        let (compile, table) = self.compile.get().ok_or_else(refused)?;
        let name = table.get(namespace.id()).ok_or_else(refused)?.name();
        let guard = compile(rules, &name)?;

        let mut cache = self.cache.lock();
        if cache.len() == GUARDS_MAX {
            cache.pop_front();
        }
        cache.push_back((Bytes::copy_from_slice(rules), namespace.id(), Arc::clone(&guard)));
        Ok(Some(guard))
    }
}
