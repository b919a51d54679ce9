//! The commands between `MULTI` and `EXEC`.

use super::kinds::waits_for_replicas;
use bytes::Bytes;
use kvorum_model::{
    Args, CommandSpec, ErrorReply, Flags, Run, SessionCommand, check_channel, script_command_by_text,
};
use kvorum_node::NamespaceId;

/// Commands between `MULTI` and `EXEC`.
#[derive(Default)]
pub(crate) struct Queue {
    pub(super) commands: Vec<Queued>,
    /// The namespace that the last queued `SELECT` chooses.
    pub(super) namespace: Option<NamespaceId>,
    pub(super) bytes: u64,
    /// Whether a command was refused, so that `EXEC` must fail.
    pub(super) is_aborted: bool,
    /// The error for `EXEC`, if the commands were meant for another context.
    pub(super) refusal: Option<ErrorReply>,
}

pub(super) struct Queued {
    pub(super) spec: &'static CommandSpec,
    pub(super) words: Vec<Bytes>,
    /// Set at `EXEC` if the user may not run the command any more.
    pub(super) denied: Option<ErrorReply>,
}

impl Queued {
    /// Returns whether this is `AUTH`, or `HELLO` with the option `AUTH` and its two arguments.
    fn is_login(&self) -> bool {
        match self.spec.run {
            Run::Session(SessionCommand::Auth) => true,
            Run::Session(SessionCommand::Hello) => {
                self.words.iter().rev().skip(2).any(|word| word.eq_ignore_ascii_case(b"AUTH"))
            }
            _ => false,
        }
    }
}

/// Estimated overhead of a queued argument in bytes.
const WORD_OVERHEAD_BYTES: u64 = 64;

impl Queue {
    /// Queues a copy of a command, unless that would exceed `bytes_max`.
    pub(super) fn push(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        bytes_max: u64,
    ) -> Result<(), ErrorReply> {
        let bytes: u64 = args.words().iter().map(|word| word.len() as u64 + WORD_OVERHEAD_BYTES).sum();
        if self.bytes + bytes > bytes_max {
            return Err(ErrorReply::new(
                "ERR the transaction is longer than client-query-buffer-limit allows",
            ));
        }

        self.bytes += bytes;
        let words = args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
        self.commands.push(Queued { spec, words, denied: None });
        Ok(())
    }

    /// Returns the arguments of each command.
    pub(crate) fn words(&self) -> Vec<Vec<&[u8]>> {
        self.commands.iter().map(|command| command.words.iter().map(Bytes::as_ref).collect()).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether `predicate` holds for a command of the transaction.
    pub(super) fn any(&self, predicate: impl Fn(&CommandSpec, Args<'_>) -> bool) -> bool {
        self.commands
            .iter()
            .zip(self.words())
            .any(|(queued, words)| predicate(queued.spec, Args::new(&words)))
    }

    /// Whether a command of the transaction deletes all keys of a namespace.
    pub(crate) fn flushes(&self) -> bool {
        self.commands.iter().any(|queued| queued.spec.flags.has(Flags::FLUSHES))
    }

    /// Returns the error of a `PUBLISH` that would be refused. It runs after the commit, too late to abort.
    pub(super) fn refused_publish(&self) -> Option<ErrorReply> {
        let mut publishes = self.commands.iter().filter(|queued| queued.spec.is_publish());
        publishes.find_map(|queued| check_channel(queued.words.get(1)?).err())
    }

    /// Returns an error if another command follows a login. A login runs after the commit, so that command would have
    /// the permissions of the former user.
    pub(super) fn refused_login(&self) -> Option<ErrorReply> {
        let mut from_first_login = self.commands.iter().skip_while(|queued| !queued.is_login());
        let is_followed = from_first_login.any(|queued| !queued.is_login());
        is_followed.then(|| {
            ErrorReply::new("ERR no command can follow a login in a transaction: log in before MULTI")
        })
    }

    /// Returns the scripts that an `EVALSHA` in this transaction may need: the text of each `SCRIPT LOAD` that is followed
    /// by an `EVALSHA` with no `SCRIPT FLUSH` in between.
    pub(super) fn scripts_loaded_before_calls(&self) -> Vec<&Bytes> {
        let mut scripts = Vec::new();
        // The queue is read backwards, so that it is known at each `SCRIPT LOAD` whether an `EVALSHA` follows.
        let mut is_called_later = false;
        for queued in self.commands.iter().rev().filter(|queued| queued.denied.is_none()) {
            match queued.spec.run {
                Run::Session(SessionCommand::ScriptLoad) if is_called_later => {
                    scripts.extend(queued.words.get(2));
                }
                Run::Session(SessionCommand::ScriptFlush) => is_called_later = false,
                _ => {
                    let calls_by_digest = script_command_by_text(queued.spec.name.as_bytes()).is_some();
                    is_called_later |= calls_by_digest;
                }
            }
        }
        scripts
    }

    pub(super) fn asks_for_replicas(&self) -> bool {
        let asks =
            |queued: &Queued| matches!(queued.spec.run, Run::Session(command) if waits_for_replicas(command));
        self.commands.iter().any(asks)
    }

    pub(super) fn mark_aborted(&mut self) {
        self.is_aborted = true;
    }
}
