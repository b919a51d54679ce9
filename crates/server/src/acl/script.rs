//! Permission checks for scripts. Each command of a script is checked against the caller's rules on the node
//! where the script runs, and denials are logged on that node.

use super::{Event, Namespace, Rights};
use crate::shared::Shared;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply};
use kvorum_node::{NamespaceId, ScriptGuard};
use std::sync::{Arc, Weak};

/// The rights of a script's caller.
struct Guard {
    rights: Rights,
    /// The name of the namespace in which the script runs.
    namespace: String,
    /// The server's shared state, used to log denied commands. The reference cannot be upgraded once the
    /// server has stopped.
    shared: Weak<Shared>,
}

/// Compiles the rules that came with a script, for the namespace in which it runs.
pub(crate) fn script_guard(shared: Weak<Shared>, rules: &[u8], namespace: &str) -> Arc<dyn ScriptGuard> {
    Arc::new(Guard { rights: Rights::of_script(rules, namespace), namespace: namespace.to_owned(), shared })
}

/// Returns a placeholder namespace for the permission checks of a script. The rules were compiled for the
/// script's namespace only, and allow it under this id.
fn script_namespace() -> Namespace<'static> {
    Namespace { id: NamespaceId::ZERO, name: &String::new }
}

impl ScriptGuard for Guard {
    /// Checks a command of a script against the rules of the script's caller. A denied command, key, channel or
    /// namespace is recorded in the audit log and the ACL log of this node.
    fn check(&self, command: &'static CommandSpec, words: Args<'_>) -> Result<(), ErrorReply> {
        if let Err(denied) = self.rights.check(command, words, script_namespace()) {
            let user = self.rights.user();
            if let Some(shared) = self.shared.upgrade() {
                let event = denied.event(command, user).with("protocol", "script");
                shared.audit.add(event.with("namespace", &self.namespace));

                // Another node may have sent the script: the connection is not known here.
                let client = format!("cmd={} user={}", command.name, String::from_utf8_lossy(user));
                let reason = denied.reason();
                let object = denied.object(command);
                let event = Event { reason, context: "lua", object, user: user.clone(), client };
                shared.acl.log.add(event, shared.settings().acl_log_entries_max);
            }

            let text = self.rights.error(command, &denied);
            return Err(ErrorReply::new(format!("NOPERM ACL failure in script: {text}")));
        }

        self.rights.check_computed_keys(command, words, script_namespace())
    }

    fn allows(&self, command: &'static CommandSpec, words: Args<'_>) -> bool {
        self.rights.check(command, words, script_namespace()).is_ok()
            && self.rights.check_computed_keys(command, words, script_namespace()).is_ok()
    }

    fn may_see(&self, command: &'static CommandSpec, key: &[u8]) -> bool {
        self.rights.may_see(command, None, key)
    }

    fn filter(&self, command: &'static CommandSpec, mut reply: Reply) -> Reply {
        self.rights.filter(command, None, &mut reply);
        reply
    }
}
