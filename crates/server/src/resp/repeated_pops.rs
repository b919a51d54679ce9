//! Lets a blocking pop that a pipeline repeats share one commit in a cluster. Queue workers send such a pop for each
//! job that they can take.
//!
//! A blocking command normally ends a batch, because the commands after it must not run if it has to wait. Its
//! repetitions are the exception: in one block, they find nothing if it finds nothing.

use super::blocking::wait_kind;
use super::caller::CLIENT_GONE;
use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use crate::blocking::pop_guard::is_unknown;
use kvorum_model::{Args, BlockingCall, ErrorReply, Reply, ValueType, as_block_of_pops, can_be_block};
use kvorum_node::Request;
use std::io;
use std::iter::repeat_n;

/// The maximum number of pops in a block.
const POPS_MAX: usize = 32;

impl Pipeline {
    /// Executes `request` together with those of the `following` commands that repeat it, without blocking. Returns
    /// whether it got a reply, and skips the repetitions that got one. The others have had no effect. The pops are
    /// forwarded as one internal command, a block, so that they share a commit.
    pub(super) async fn pop_repeatedly<'r>(
        &mut self,
        request: Request<'r>,
        following: &mut (impl Iterator<Item = Args<'r>> + Clone),
        wire: &mut ClientSocket,
    ) -> io::Result<bool> {
        let repetitions = following.clone().take_while(|next| next.words() == request.args.words());
        let count = 1 + repetitions.take(POPS_MAX.min(self.chunk) - 1).count();
        let pop = (request.spec, request.args);
        if count == 1 || !self.may_pop_at_once(request) || !can_be_block(repeat_n(pop, count)) {
            return Ok(false);
        }

        self.session.client.facts.lock().last_command = request.spec.name;
        let (spec, words) = as_block_of_pops(pop, count);
        let block = Request { spec, args: Args::new(&words), ..request };
        let mut tries = self.new_retry_state(request);
        let mut attempt = match Box::pin(self.attempt(block, &mut tries, wire)).await {
            Err(error) if error.kind() == CLIENT_GONE => return self.close_without_reply().map(|()| true),
            attempt => attempt?,
        };

        // Take out the events and invalidations that the replies carry, so that the replies can be matched by their
        // kind.
        let mut messages = Vec::new();
        attempt.reply.take_messages(&mut messages);
        let mut replies = match std::mem::replace(&mut attempt.reply, Reply::Nil) {
            Reply::Array(replies) => replies,
            reply if is_unknown(&reply) => {
                self.note_failure(&reply);
                // Dropping the guard cancels the pops, or pushes their elements back.
                attempt.guard = None;
                let text = format!("UNKNOWN {} may have been executed, or may still be", request.spec.name);
                vec![Reply::Error(ErrorReply::new(text)); count]
            }
            // The block was refused and has had no effect. The caller executes the first pop alone.
            _ => return Ok(false),
        };

        for reply in &mut replies {
            reply.take_messages(&mut messages);
        }
        for message in messages {
            self.output.publish(message);
        }

        // The last pops may have found nothing. They get no reply here, because they have to block.
        while replies.pop_if(|reply| matches!(reply, Reply::Nil | Reply::NilArray)).is_some() {}
        let answered = vec![request; replies.len()];
        self.replies = replies;
        self.deliver(&answered, attempt, &tries, wire).await?;

        // The first reply belongs to `request`, and the others to repetitions.
        for _ in 1..answered.len() {
            following.next();
        }
        Ok(!answered.is_empty())
    }

    /// Returns whether a blocking command is a pop in a cluster for whose keys no client of this node is waiting.
    fn may_pop_at_once(&self, request: Request<'_>) -> bool {
        let is_free = |call: BlockingCall<'_>| {
            call.value_type != ValueType::Stream
                && self.shared().wait_queues.is_free(&wait_kind(request.namespace, &call), call.keys)
        };
        self.may_defer() && BlockingCall::parse(request.spec, request.args).is_ok_and(is_free)
    }
}
