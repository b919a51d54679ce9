//! `POST /v1/ns/{namespace}/commands`: executes any commands of the Redis protocol in order, as on
//! a connection of their own.

use super::batch::OPERATIONS_MAX;
use crate::execute::caller::{Execution, publish_messages};
use crate::execute::retryable_errors::is_retryable;
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::consistency::consistency;
use crate::http::execute::{Job, read_failed, refuse_request_id, run, settle};
use crate::http::past;
use crate::http::permit::Caller;
use crate::http::query::Query;
use crate::http::text::JsonText;
use crate::http::trace;
use crate::http::upload::{Numbers, Upload, collect_json};
use crate::memory::Reservation;
use crate::observe::measured_work;
use crate::session::{self, Admitted, Session};
use crate::shared::Shared;
use base64::Engine as _;
use hyper::header::HeaderMap;
use hyper::{Response, StatusCode};
use kvorum_model::{Args, Code, ErrorReply, Reply, Run, SessionCommand, double_text, parse_u64, resolve};
use kvorum_node::{Interruption, NamespaceId, REPLY_LIMIT_ERROR, Request};
use serde_json::Value;
use std::sync::Arc;

/// The largest magnitude up to which every JSON parser reads integers exactly.
const EXACT_MAX: u64 = 1 << 53;

/// Handles `POST /v1/ns/{namespace}/commands`: executes the Redis commands in the JSON body in order, in a session of
/// their own, and responds with their replies. With `if_key` and `if_version` they must be one transaction, and the
/// status is 412 if the key has another version.
pub(crate) async fn commands(
    shared: &Arc<Shared>,
    caller: &Caller<'_>,
    namespace: NamespaceId,
    query: &Query,
    headers: &HeaderMap,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let consistency = consistency(query)?;
    let reservation = body.reservation();
    let parsed = collect_json(shared, headers, body, Numbers::Verbatim).await?;
    let commands = parse(&parsed).map_err(|what| ShortResponse::text(StatusCode::BAD_REQUEST, what))?;

    permit(caller, namespace, &commands)?;
    refuse_open_transaction(&commands)?;
    refuse_request_id(headers, "put CLIENT REQUESTID before each write; no command was executed")?;

    let rights = Arc::clone(&caller.rights);
    let mut session = Session::of_request(shared, Arc::clone(caller.client), namespace, rights);
    session.node.consistency = consistency;
    let condition = condition(query, &commands)?;
    session.node.as_of = past::moment(caller, namespace, query).await?;
    if let Some((key, version)) = condition {
        caller.check(namespace, &[b"WATCH", key])?;
        session.watched.expect(namespace, key, version);
    }

    let execution = Execution::new(shared, session, reservation.account());
    let mut running = Running {
        shared,
        execution,
        reservation,
        replies: Vec::new(),
        bytes: 0,
        is_full: false,
        interruption: None,
    };
    let outcome = running.run(&commands).await;
    trace::waited(running.execution.waited());
    outcome?;

    // The last command is then `EXEC`, which returns a nil array if the watched key has another version.
    if condition.is_some() && matches!(running.replies.last(), Some(Reply::NilArray)) {
        let text = "the key does not have the expected version; no command was executed";
        return Err(ShortResponse::text(StatusCode::PRECONDITION_FAILED, text));
    }
    Ok(running.into_response())
}

/// Returns the key and the version that a request is conditional on. Such a request must be exactly one
/// transaction, because any other command would be executed regardless of the condition.
fn condition<'q>(
    query: &'q Query,
    commands: &[Vec<Vec<u8>>],
) -> Result<Option<(&'q [u8], u64)>, ShortResponse> {
    let bad = |text: &str| Err(ShortResponse::text(StatusCode::BAD_REQUEST, text));
    let condition = match (query.get("if_key"), query.get("if_version").map(parse_u64)) {
        (None, None) => return Ok(None),
        _ if query.get("at").is_some() => return bad("a condition cannot be combined with at"),
        (Some(key), Some(Some(version))) => (key, version),
        _ => return bad("a condition needs if_key and a numeric if_version, which is 0 for an absent key"),
    };

    let is_command = |words: &[Vec<u8>], name: &str| {
        words.first().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let ends_transaction = |words: &Vec<Vec<u8>>| {
        ["EXEC", "DISCARD", "RESET", "QUIT"].iter().any(|name| is_command(words, name))
    };
    match commands {
        [first, queued @ .., last]
            if is_command(first, "MULTI")
                && first.len() == 1
                && is_command(last, "EXEC")
                && !queued.iter().any(ends_transaction) =>
        {
            Ok(Some(condition))
        }
        _ => bad("with if_version, the commands must be one transaction from MULTI to EXEC"),
    }
}

/// Rejects the whole request if the user may not run one of its commands. Commands after a change of user are
/// checked individually when they are executed.
fn permit(
    caller: &Caller<'_>,
    namespace: NamespaceId,
    commands: &[Vec<Vec<u8>>],
) -> Result<(), ShortResponse> {
    let all: Vec<Vec<&[u8]>> =
        commands.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
    caller.check_reading(all.iter().map(|words| Args::new(words)))?;
    if caller.current_rights().is_all() {
        return Ok(());
    }

    let mut namespace = namespace;
    for words in &all {
        let args = Args::new(words);
        // An invalid command gets its own error reply later.
        let Ok(spec) = resolve(args) else { continue };
        match spec.run {
            Run::Session(SessionCommand::Auth | SessionCommand::Hello | SessionCommand::Reset) => break,
            _ => caller.check_command(namespace, spec, args)?,
        }

        // The commands after `SELECT` are checked in the namespace in which they will run.
        if matches!(spec.run, Run::Session(SessionCommand::Select)) {
            namespace = caller.shared.node.namespace(args.at(1)).unwrap_or(namespace);
        }
    }
    Ok(())
}

/// Refuses a request that ends within a transaction. Its session ends with it, so the queued commands would
/// be acknowledged and forgotten, and those of the next request executed at once.
fn refuse_open_transaction(commands: &[Vec<Vec<u8>>]) -> Result<(), ShortResponse> {
    // `None` for a command that neither begins nor ends a transaction.
    let opens = |words: &Vec<Vec<u8>>| {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        match resolve(Args::new(&words)).ok()?.run {
            Run::Session(SessionCommand::Multi) => Some(true),
            Run::Session(SessionCommand::Exec | SessionCommand::Discard | SessionCommand::Reset) => {
                Some(false)
            }
            _ => None,
        }
    };

    if commands.iter().rev().find_map(opens) != Some(true) {
        return Ok(());
    }

    let text = "MULTI needs EXEC or DISCARD in the same request; no command was executed";
    Err(ShortResponse::text(StatusCode::BAD_REQUEST, text))
}

/// The state of one HTTP request while its commands are executed.
struct Running<'s> {
    shared: &'s Arc<Shared>,
    execution: Execution<'s, Session>,
    /// Memory of the replies.
    reservation: Reservation,
    replies: Vec<Reply>,
    bytes: u64,
    /// Set once the replies exceed their size limit. No further command is executed.
    is_full: bool,
    /// Set after a write has failed for a temporary reason.
    interruption: Option<Interruption>,
}

impl Running<'_> {
    /// Executes the commands in order. Those that are not executed get an error reply that says why.
    async fn run(&mut self, commands: &[Vec<Vec<u8>>]) -> Result<(), ShortResponse> {
        let all: Vec<Vec<&[u8]>> =
            commands.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();

        // Consecutive data commands go to the node together, as in a pipeline.
        let mut pending: Vec<&[&[u8]]> = Vec::new();
        for words in &all {
            // Reload the permissions, which may have changed during the preceding commands.
            self.execution.session.settings();
            if self.execution.session.closing {
                break;
            }

            let namespace = self.execution.session.namespace;
            match self.execution.session.admit(Args::new(words)) {
                Admitted::Request(_) => pending.push(words),
                admitted => {
                    // The session handles this command itself. The pending ones go first, to keep the order.
                    self.execute_pending(namespace, &mut pending).await?;
                    if self.is_full {
                        break;
                    }

                    // It may be refused, for example because an earlier write has failed for a temporary reason.
                    let refusal = self.execution.session.refusal_of(
                        &admitted,
                        Args::new(words),
                        &mut self.interruption,
                    );
                    let step = Step::of(refusal.map_or(admitted, Admitted::Refused));

                    let reply = self.step(step, Args::new(words)).await?;
                    session::pause_after_failed_logins(&reply).await;

                    // Later commands may rely on this one, as on a `SELECT`, so the session tracks whether it has
                    // failed.
                    self.execution.session.note_context(Args::new(words), &reply);
                    self.add(reply);
                }
            }

            if self.is_full {
                break;
            }
        }
        self.execute_pending(self.execution.session.namespace, &mut pending).await?;

        // Commands are left without a reply if the session has ended or the replies have reached their size limit. If
        // the session ended with an error that allows a retry, their error allows one too.
        let has_ended = self.execution.session.closing;
        let text = if has_ended && self.replies.last().is_some_and(is_retryable) {
            "UNAVAILABLE not executed: the session has ended"
        } else if has_ended {
            "ERR not executed: the session has ended"
        } else {
            REPLY_LIMIT_ERROR
        };
        let left_out = || Reply::Error(ErrorReply::new(text));
        self.replies.resize_with(all.len(), left_out);
        Ok(())
    }

    /// Executes the pending data commands. It adds their replies, and empties `pending`. After a write has failed for a
    /// temporary reason, the commands that this interruption forbids are refused. Those beyond the size limit of the
    /// replies get no reply.
    async fn execute_pending(
        &mut self,
        namespace: NamespaceId,
        pending: &mut Vec<&[&[u8]]>,
    ) -> Result<(), ShortResponse> {
        // During an interruption the commands run one at a time, because it may refuse some and let others run.
        let chunk_len = if self.interruption.is_some() { 1 } else { usize::MAX };
        for pending in std::mem::take(pending).chunks(chunk_len) {
            if self.is_full {
                break;
            }

            let rules = self.execution.session.node.rules.clone();
            // As on a connection, `CLIENT REQUESTID` applies to the next write.
            let has_write =
                pending.iter().any(|words| resolve(Args::new(words)).is_ok_and(|spec| spec.is_write()));
            let id = self.execution.session.node.request_id.take_if(|_| has_write);

            if let Some(interruption) = &self.interruption
                && let [words] = pending
                && resolve(Args::new(words)).is_ok_and(|spec| interruption.refuses(spec))
            {
                self.add(Reply::Error(interruption.error()));
                continue;
            }

            let job = Job::in_order(namespace, self.execution.session.node.consistency);
            let job = Job {
                rules: rules.as_ref(),
                request_id: id.as_deref(),
                as_of: self.execution.session.node.as_of,
                replies_bytes_max: Some(self.shared.memory.client_bytes_max().saturating_sub(self.bytes)),
                account: Some(self.reservation.account()),
                ..job
            };
            let mut replies = run(self.shared, job, pending).await?;
            // Missing replies mean that the node has reached the size limit. `add` may not notice that, because the
            // node also counts what is removed from the replies below, such as hidden keys.
            self.is_full |= replies.as_ref().is_some_and(|replies| replies.len() < pending.len());

            // Remove the keys that the user may not see, and begin an interruption at the first write that has failed
            // for a temporary reason.
            for (words, reply) in pending.iter().zip(replies.iter_mut().flatten()) {
                let args = Args::new(words);
                if let Ok(spec) = resolve(args) {
                    let session = &self.execution.session;
                    let request = [Request { namespace, spec, args }];
                    let reply = std::slice::from_mut(reply);
                    session.filter(&request, reply);
                    if self.interruption.is_none() {
                        self.interruption = self.shared.node.interruption(&session.node, &request, reply);
                    }
                }
            }

            for reply in replies.into_iter().flatten() {
                self.add(reply);
            }
        }
        Ok(())
    }

    /// Publishes the messages that a reply carries, and adds it to the response. It also records a write whose outcome
    /// is unknown, reserves the reply's memory, and sets `is_full` once the replies exceed the limit for one client.
    fn add(&mut self, mut reply: Reply) {
        publish_messages(self.shared, &mut self.execution.session.node, std::slice::from_mut(&mut reply));
        if let Some(error) = reply.error().filter(|error| error.code() == Code::Unknown) {
            self.shared.command_stats.unknown_outcomes.record(1, error.text(), &trace::current());
        }

        self.bytes += reply.value_bytes();
        self.is_full |= self.bytes > self.shared.memory.client_bytes_max();
        self.reservation.set(usize::try_from(self.bytes).unwrap_or(usize::MAX));
        self.replies.push(reply);
    }

    /// Executes a command that the session handles itself, and returns its reply. Commands that need a lasting
    /// connection are refused. A write that fails for a temporary reason sets `interruption`, which refuses later
    /// commands.
    async fn step(&mut self, step: Step, args: Args<'_>) -> Result<Reply, ShortResponse> {
        let spec = match step {
            Step::Answered(reply) => return Ok(reply),
            Step::Exec => return self.exec().await,
            Step::Own(spec) => spec,
        };
        // First do what the command needs from other nodes or the disk.
        if let Err(error) = self.execution.session.prepare(spec, args).await {
            return Ok(Reply::Error(error));
        }

        Ok(match spec.run {
            Run::Session(command) if session::needs_connection(command) => {
                let name = spec.name.to_ascii_uppercase().replace('|', " ");
                Reply::Error(ErrorReply::new(format!("ERR {name} requires a Redis protocol connection")))
            }
            Run::Session(command) if session::may_wait(command, args) => {
                self.execution.session.begin_waiting(spec, command);
                let reply = self.execution.session.wait_for(command, args).await;
                if spec.is_write() {
                    self.execution.session.note_failure(&reply, &mut self.interruption);
                }
                reply
            }
            _ => match self.execution.session.own(spec, args) {
                Ok(reply) => reply.unwrap_or(Reply::Nil),
                Err(error) => Reply::Error(error),
            },
        })
    }

    /// Executes the commands since `MULTI` as a transaction, and waits until its writes are durable. If it fails for a
    /// temporary reason, `interruption` is set, which refuses later commands.
    async fn exec(&mut self) -> Result<Reply, ShortResponse> {
        let queue = match self.execution.session.take_queue() {
            Ok(queue) => queue,
            Err(error) => return Ok(Reply::Error(error)),
        };

        // This comes first, because a queued `SELECT` changes the namespace of the session.
        let words = queue.words();
        let requests = self.execution.session.requests(&queue, &words);

        let begun = crate::base::time::now();
        let executed = session::run_queue(&mut self.execution, &queue).await.map_err(read_failed)?;
        // Remove the slow log entries of single commands, because the request gets one entry for all of them.
        measured_work::claim(self.shared, &requests, begun.elapsed());
        self.execution.session.note_failure(&executed.reply, &mut self.interruption);

        let settled = settle(self.shared, executed.commit).await;
        // Client-side caches are invalidated even if the commit has failed, because the writes may have happened.
        if let Some(invalidation) = executed.invalidation {
            self.shared.publish(invalidation, None);
        }
        settled.map(|()| executed.reply)
    }

    fn into_response(self) -> Response<Body> {
        let mut text = JsonText::default();
        text.push("{\"replies\":");
        add_all(&mut text, self.replies);
        text.push("}\n");
        text.into_response(self.reservation)
    }
}

/// The action to take for a command in an HTTP request that does not access data directly, such as `EXEC` or
/// `SELECT`.
enum Step {
    Answered(Reply),
    Exec,
    Own(&'static kvorum_model::CommandSpec),
}

impl Step {
    /// Chooses the action for a command by how the session has admitted it. Data commands (`Request`) never get here,
    /// because the caller collects them for the node.
    fn of(admitted: Admitted<'_>) -> Step {
        let refused = |text: &'static str| Step::Answered(Reply::Error(ErrorReply::new(text)));
        match admitted {
            Admitted::Refused(error) => Step::Answered(Reply::Error(error)),
            Admitted::Queued => Step::Answered(Reply::Simple("QUEUED".into())),
            Admitted::Exec => Step::Exec,
            Admitted::Watch(_) => refused("ERR WATCH requires a Redis protocol connection"),
            Admitted::Own(spec, _) => Step::Own(spec),
            Admitted::Request(_) | Admitted::Hostile => refused("ERR unknown command"),
        }
    }
}

/// Appends replies as a JSON list.
fn add_all(to: &mut JsonText, replies: Vec<Reply>) {
    to.push("[");
    for (index, reply) in replies.into_iter().enumerate() {
        if index > 0 {
            to.push(",");
        }
        add(to, reply);
    }
    to.push("]");
}

/// Appends a reply as JSON. A map becomes a list of pairs, because its keys may be any bytes. Integers that JSON
/// parsers might round, and infinite numbers, are written as text. A reply that differs by protocol takes its RESP2
/// form.
fn add(to: &mut JsonText, reply: Reply) {
    let text = |text: &str| Value::from(text).to_string();
    match reply {
        Reply::Ok => to.push("\"OK\""),
        Reply::Simple(words) => to.push(&text(&words)),
        Reply::Verbatim(words) => to.push(&text(&words)),
        Reply::Error(error) => to.push(&format!("{{\"error\":{}}}", text(error.text()))),
        Reply::Integer(number) if number.unsigned_abs() <= EXACT_MAX => to.push(&number.to_string()),
        Reply::Integer(number) => to.push(&format!("{{\"integer\":\"{number}\"}}")),
        Reply::Bulk(bytes) => to.push_bytes(&bytes),
        Reply::Nil | Reply::NilArray => to.push("null"),
        Reply::Array(all) | Reply::Set(all) => add_all(to, all),
        Reply::Strings(strings) => add(to, strings.unpack()),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            add_all(to, pairs.into_iter().map(|(key, value)| Reply::Array(vec![key, value])).collect());
        }
        Reply::Double(number) | Reply::Decimal(number) if number.is_finite() => {
            to.push(&Value::from(number).to_string());
        }
        Reply::Double(number) | Reply::Decimal(number) => to.push(&text(&double_text(number))),
        Reply::Boolean(truth) => to.push(if truth { "true" } else { "false" }),
        Reply::ByProtocol(both) => {
            let [resp2, _] = *both;
            add(to, resp2);
        }
        Reply::Publishing(publishing) => add(to, publishing.reply),
    }
}

/// Decodes a body into its commands, each a list of arguments.
fn parse(body: &Value) -> Result<Vec<Vec<Vec<u8>>>, String> {
    let commands = body.as_array().ok_or("the body must be a list of commands: [[\"GET\", \"a\"], ...]")?;
    if commands.len() > OPERATIONS_MAX {
        return Err(format!("a request can have at most {OPERATIONS_MAX} commands"));
    }

    let command = |(index, command): (usize, &Value)| {
        let words = command.as_array().filter(|words| !words.is_empty());
        let words = words.ok_or_else(|| format!("command {index} must be a list of arguments"))?;
        words.iter().map(|value| word(value).map_err(|what| format!("command {index}: {what}"))).collect()
    };
    commands.iter().enumerate().map(command).collect()
}

/// Decodes an argument. Numbers arrive here as strings: see [`Numbers::Verbatim`].
fn word(word: &Value) -> Result<Vec<u8>, String> {
    match word {
        Value::String(text) => Ok(text.clone().into_bytes()),
        Value::Object(fields) if fields.len() == 1 => {
            let text = fields
                .get("base64")
                .and_then(Value::as_str)
                .ok_or("an object argument must have the string field base64")?;
            let decoded = base64::engine::general_purpose::STANDARD.decode(text);
            decoded.map_err(|error| format!("base64: {error}"))
        }
        _ => Err("an argument must be a string, a number or {\"base64\": ...}".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn replies_of_every_kind_are_encoded_as_json() {
        let all = vec![
            Reply::Ok,
            Reply::Integer(-5),
            Reply::Integer(i64::MAX),
            Reply::Bulk(Bytes::from_static(b"a\"b")),
            Reply::Bulk(Bytes::from_static(b"\xff")),
            Reply::Nil,
            Reply::Map(vec![(Reply::text("k"), Reply::Boolean(true))]),
            Reply::Double(1.5),
            Reply::Double(f64::INFINITY),
            Reply::Error(ErrorReply::syntax()),
        ];
        let mut text = JsonText::default();
        add_all(&mut text, all);
        let written: Vec<u8> = std::iter::from_fn(|| text.next()).flatten().collect();
        let wanted = r#"["OK",-5,{"integer":"9223372036854775807"},"a\"b",{"base64":"/w=="},null,[["k",true]],1.5,"inf",{"error":"ERR syntax error"}]"#;
        assert_eq!(String::from_utf8(written).unwrap(), wanted);
    }

    #[test]
    fn words_are_text_or_base64() {
        let parse = |text: &str| parse(&serde_json::from_str(text).unwrap());
        assert_eq!(
            parse(r#"[["SET","a","5",{"base64":"/w=="}]]"#).unwrap(),
            [[b"SET".to_vec(), b"a".to_vec(), b"5".to_vec(), vec![0xff]]]
        );
        for bad in
            ["{}", "[1]", "[[]]", "[[null]]", r#"[["GET",{"base64":"?"}]]"#, r#"[["GET",{"text":"a"}]]"#]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
