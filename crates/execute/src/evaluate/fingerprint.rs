//! Identifies the commands of a request, so that its id cannot be used for other commands.

use crate::base::request::is_composite;
use crate::session::Request;
use kvorum_model::{ScriptName, script_name, script_words};
use kvorum_script::Digest;
use xxhash_rust::xxh3::Xxh3;

/// How a command that runs a script is identified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScriptForm {
    /// By all its words, as in the records that were stored before cluster version 6. The words can differ between two
    /// attempts, because a node adds the rules of a restricted user, and replaces a digest by the text.
    AsForwarded,
    /// By the digest of the script or the name of the function, and by the arguments.
    Canonical,
}

/// Returns a digest that differs between commands. Command names are compared without case, and namespaces are not included.
pub(super) fn fingerprint(requests: &[Request<'_>], form: ScriptForm) -> u128 {
    let mut hasher = Xxh3::new();
    // A transaction that implements one client command, such as `MOVE`, is identified by its first request alone.
    let identifying = if is_composite(requests) { 1 } else { requests.len() };

    for request in requests.iter().take(identifying) {
        if form == ScriptForm::Canonical && request.spec.runs_scripts() {
            add_script(&mut hasher, request);
        } else {
            add_words(&mut hasher, request.args.words());
        }
    }
    hasher.digest128()
}

/// Adds a command that runs a script as if it had been sent as `EVALSHA` or `FCALL`, by an unrestricted user.
fn add_script(hasher: &mut Xxh3, request: &Request<'_>) {
    // `words` begin with the script. Before them come the command's name and, ahead of it, any rules of its caller.
    let all_words = request.args.words();
    let words = script_words(request.args);
    let (before, _) = all_words.split_at(all_words.len() - words.len());
    let (Some(command), Some((script, arguments))) = (before.last(), words.split_first()) else {
        return add_words(hasher, all_words);
    };

    let (command, script) = match script_name(&command.to_ascii_lowercase(), script) {
        ScriptName::Text(text) => ("evalsha", Digest::of(text).as_str().into()),
        ScriptName::Digest(digest) => ("evalsha", digest.to_ascii_lowercase()),
        ScriptName::Function(name) => ("fcall", name.to_vec()),
    };
    add_words(hasher, &[&[command.as_bytes(), &script], arguments].concat());
}

/// Adds a command's words with their lengths, so that different divisions into words differ. The first word is the
/// command's name, whose case is ignored.
fn add_words(hasher: &mut Xxh3, words: &[&[u8]]) {
    hasher.update(&(words.len() as u64).to_le_bytes());
    for (index, word) in words.iter().enumerate() {
        hasher.update(&(word.len() as u64).to_le_bytes());
        if index == 0 {
            hasher.update(&word.to_ascii_lowercase());
        } else {
            hasher.update(word);
        }
    }
}
