//! Repeats `SCRIPT LOAD` and `SCRIPT FLUSH` on the other nodes, because a load balancer may send the next command to
//! any of them. A node that cannot be reached misses the change, which its clients see as `NOSCRIPT` or a stale cache.
//! `SCRIPT KILL` is passed on too, because a script may run on any node.

use crate::shared::Shared;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_model::{Args, CommandSpec, Run, SessionCommand};
use serde_json::{Value, json};

/// Repeats a command on the other nodes if it is a valid `SCRIPT LOAD` or `SCRIPT FLUSH`, because a load balancer may
/// send the client's next command to any of them. To validate a script, it loads it into this node's cache. The other
/// nodes' answers are awaited but ignored.
pub(crate) async fn repeat(shared: &Shared, spec: &CommandSpec, args: Args<'_>) {
    let is_clustered = shared.node.is_clustered();
    let question = match spec.run {
        Run::Session(SessionCommand::ScriptLoad)
            if is_clustered && shared.node.load_script(args.at(2)).is_ok() =>
        {
            json!({ "ask": "script", "load": STANDARD.encode(args.at(2)) })
        }
        Run::Session(SessionCommand::ScriptFlush) if is_clustered && is_valid_flush(args) => {
            // A question without `load` asks for a flush.
            json!({ "ask": "script" })
        }
        _ => return,
    };
    Box::pin(shared.node.ask_servers(question.to_string().as_bytes())).await;
}

/// Executes what another node [repeats](repeat): caches the script in the field `load`, or flushes the cache if there
/// is no such field.
pub(crate) fn answer(shared: &Shared, question: &Value) -> Result<Value, String> {
    let Some(text) = question["load"].as_str() else {
        shared.node.forget_scripts();
        return Ok(Value::Null);
    };
    let text = STANDARD.decode(text).map_err(|error| error.to_string())?;
    shared.node.load_script(&text).map(Value::from).map_err(|error| error.text().to_owned())
}

/// Asks the other nodes to kill their oldest long script or function, and returns whether any had one.
pub(crate) async fn kill_elsewhere(shared: &Shared, is_function: bool) -> bool {
    let question = json!({ "ask": "kill", "function": is_function }).to_string();
    let answers = Box::pin(shared.node.ask_servers(question.as_bytes())).await;
    answers.iter().any(|node| node.answer.as_deref() == Ok(b"true"))
}

/// Returns whether the arguments of `SCRIPT FLUSH` are valid.
pub(crate) fn is_valid_flush(args: Args<'_>) -> bool {
    match args.from(2) {
        [] => true,
        [mode] => mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC"),
        _ => false,
    }
}
