//! The node's script cache, and the rewriting of `EVALSHA` for the group that executes it.

use crate::node::Node;
use kvorum_execute::Request;
use kvorum_execute::leader::Command;
use kvorum_execute::script::{RunningCode, find_script};
use kvorum_model::{
    Args, CommandSpec, ErrorReply, ScriptName, lookup, script_command_by_digest, script_command_by_text,
    script_name,
};
use kvorum_script::{Digest, Script};
use std::sync::Arc;

/// The requests that name a script by digest, with their scripts. All routes carry the text, because the
/// group's leader may not know the script. Only a first attempt at another node leaves it out.
pub(crate) struct ResolvedScripts(Vec<(usize, &'static CommandSpec, Arc<Script>)>);

impl ResolvedScripts {
    /// Returns the name and arguments of each request that names a script by digest, with the script's text
    /// in place of the digest.
    pub(crate) fn words<'w>(&'w self, requests: &[Request<'w>]) -> Vec<Vec<&'w [u8]>> {
        let words = |(index, spec, script): &'w (usize, &'static CommandSpec, Arc<Script>)| {
            let mut words = vec![spec.name.as_bytes(), script.text()];
            words.extend(requests.get(*index).map(|request| request.args.from(2)).unwrap_or_default());
            words
        };
        self.0.iter().map(words).collect()
    }

    /// Returns `requests` with the rewritten ones substituted.
    pub(crate) fn requests<'w>(
        &self,
        requests: &[Request<'w>],
        words: &'w [Vec<&'w [u8]>],
    ) -> Vec<Request<'w>> {
        let mut rewritten = requests.to_vec();
        for ((index, spec, _), words) in self.0.iter().zip(words) {
            if let Some(request) = rewritten.get_mut(*index) {
                *request = Request { spec, args: Args::new(words), ..*request };
            }
        }
        rewritten
    }
}

impl Node {
    /// Compiles and caches a script, and returns its digest.
    ///
    /// # Errors
    /// Fails if the script does not compile.
    pub fn load_script(&self, text: &[u8]) -> Result<String, ErrorReply> {
        find_script(&self.inner.scripts.scripts, ScriptName::Text(text))
            .map(|script| script.digest().to_string())
    }

    /// Whether the script with this digest is known.
    pub fn knows_script(&self, digest: &[u8]) -> bool {
        Digest::parse(digest).is_some_and(|digest| self.inner.scripts.scripts.lock().contains(&digest))
    }

    /// Returns the number of cached scripts.
    pub fn cached_scripts(&self) -> usize {
        self.inner.scripts.scripts.lock().len()
    }

    /// Returns whether a command may write. Unlike [`CommandSpec::is_write`], this honours the flag `no-writes`
    /// of a script or function. One that is unknown or does not compile counts as writing.
    pub fn may_write(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        if !spec.runs_scripts() || !spec.is_write() {
            return spec.is_write();
        }

        match script_name(spec.name.as_bytes(), args.at(1)) {
            ScriptName::Function(name) => !self.libraries(|all| {
                let mut functions = all.rows.values().flat_map(|library| &library.functions);
                let function = functions.find(|function| function.name.as_bytes().eq_ignore_ascii_case(name));
                function.is_some_and(|function| function.flags.iter().any(|flag| flag == "no-writes"))
            }),
            name => {
                !find_script(&self.inner.scripts.scripts, name).is_ok_and(|script| script.flags().no_writes)
            }
        }
    }

    /// Kills this node's long-running script, or function if `is_function` is set.
    ///
    /// # Errors
    /// Fails if there is none. The error holds the running code of the other kind, if any.
    pub fn kill_script(&self, is_function: bool) -> Result<(), Option<RunningCode>> {
        self.inner.long_scripts.kill(is_function)
    }

    /// Returns this node's long-running script or function.
    pub fn running_script(&self) -> Option<RunningCode> {
        self.inner.long_scripts.running()
    }

    /// Drops all scripts.
    pub fn forget_scripts(&self) {
        self.inner.scripts.scripts.lock().clear();
    }

    /// Looks up the scripts that requests name by digest, and caches those given as text, which clients will
    /// later name by digest. Returns `None` if no request needs rewriting.
    pub(crate) fn resolve_scripts(&self, requests: &[Request<'_>]) -> Option<ResolvedScripts> {
        let mut resolved_scripts = Vec::new();
        for (index, request) in requests.iter().enumerate().filter(|(_, request)| request.spec.runs_scripts())
        {
            let name = request.spec.name.as_bytes();
            let has_script_text = script_command_by_digest(name).is_some();
            if has_script_text {
                // Cache the script, and ignore a compile error: the group's leader reports it to the client.
                let _ = find_script(&self.inner.scripts.scripts, ScriptName::Text(request.args.at(1)));
            }
            // Only a command that takes a digest is rewritten, to its counterpart that takes the text. Function calls
            // need no rewriting, because all nodes know all functions.
            let Some(by_text) = script_command_by_text(name) else { continue };

            // A script that is unknown here may be known to the leader.
            let script = find_script(&self.inner.scripts.scripts, ScriptName::Digest(request.args.at(1)));
            if let Ok(script) = script
                && let Some(spec) = lookup(by_text.as_bytes())
            {
                resolved_scripts.push((index, spec, script));
            }
        }

        (!resolved_scripts.is_empty()).then_some(ResolvedScripts(resolved_scripts))
    }

    /// Returns the name and the digest with which the client has sent a command, if [`Node::resolve_scripts`] has rewritten it.
    /// A leader probably knows such a script too, unlike one that the client has sent as text.
    pub(super) fn original_digest(&self, (spec, args): Command<'_>) -> Option<(&'static str, Digest)> {
        let by_digest = script_command_by_digest(spec.name.as_bytes())?;
        let script = find_script(&self.inner.scripts.scripts, ScriptName::Text(args.at(1))).ok()?;
        // A rewritten command borrows the cached text.
        std::ptr::eq(&**script.text(), args.at(1)).then(|| (by_digest, script.digest()))
    }
}
