//! A connection of the Redis protocol: receives input, parses it, executes the commands, sends the
//! replies.

use super::input::Input;
use super::parser::{Batch, Limits, Parser};
use super::pipeline::Pipeline;
use super::wire::{ClientSocket, MemoryUse};
use crate::base::counters;
use crate::base::time;
use crate::clients::Client;
use crate::memory::Reservation;
use crate::net::local::INPUT_BYTES;
use crate::net::stream::Stream;
use crate::net::threads::Thread;
use crate::net::turns::give_way;
use crate::shared::Shared;
use kvorum_model::{ErrorReply, Reply};
use kvorum_node::offload;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

/// How much input may be executed before its replies are sent, when a client sends faster than the
/// server executes. A long pipeline then waits for the disk a few times instead of once per input
/// buffer, and still does not block the thread's other connections for long.
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// After an interrupted write, a client that has sent this much may have more to send. redis-py writes a pipeline in
/// pieces of about 6,000 bytes.
const FIRST_PIECE_BYTES: usize = 4 * 1024;

/// Such a pipeline lasts until less than this arrives within `REST_INTERVAL`.
const REST_BYTES: usize = 16 * 1024;
const REST_INTERVAL: Duration = Duration::from_millis(100);

/// How long the rest of an interrupted pipeline is refused. If it still continues, the connection is closed.
const REST_TIME_MAX: Duration = Duration::from_secs(2);

/// The number of consecutive command batches that a connection executes on a thread other than its assigned
/// one before it migrates there. For fewer batches a migration is not worth its cost.
const BATCHES_BEFORE_MOVE: u32 = 16;

/// Serves a client until either side closes the connection. This task stays on the connection's `home` thread
/// and owns the task that serves the connection on any other thread.
pub(crate) async fn serve(
    stream: Stream,
    shared: Arc<Shared>,
    home: Arc<Thread>,
    client: Arc<Client>,
    reservation: Reservation,
) {
    let mut connection = Box::new(Connection {
        input: Input::new(Arc::clone(&home.local)),
        parser: Parser::default(),
        batch: Batch::default(),
        pipeline: Pipeline::new(Arc::clone(&shared), Arc::clone(&home.local), Arc::clone(&client)),
        is_refused: false,
    });
    let mut wire = Box::new(ClientSocket::new(stream, reservation));
    let mut thread = Arc::clone(&home);

    loop {
        let is_home = thread.number == home.number;
        let runtime = thread.runtime.clone();
        let context = ThreadContext {
            shared: Arc::clone(&shared),
            client: Arc::clone(&client),
            home: Arc::clone(&home),
            thread,
        };

        // `offload::allow` lets heavy work move to a pool thread. A `JoinSet` aborts its task if this one is aborted.
        let moved = if is_home {
            offload::allow(context.serve(connection, wire)).await
        } else {
            let mut remote_task = JoinSet::new();
            remote_task.spawn_on(offload::allow(context.serve(connection, wire)), &runtime);
            remote_task.join_next().await.and_then(Result::ok).flatten()
        };

        let Some(moved) = moved else { return };
        (connection, wire, thread) = moved;
    }
}

/// The context for serving a connection on one thread, until it migrates.
struct ThreadContext {
    shared: Arc<Shared>,
    client: Arc<Client>,
    home: Arc<Thread>,
    thread: Arc<Thread>,
}

impl ThreadContext {
    /// Serves the connection until it ends, or its socket has moved to another thread. Returns `None` if it has ended,
    /// and otherwise the connection, its socket and the thread that is to continue.
    async fn serve(
        self,
        mut connection: Box<Connection>,
        mut wire: Box<ClientSocket>,
    ) -> Option<(Box<Connection>, Box<ClientSocket>, Arc<Thread>)> {
        let ThreadContext { shared, client, home, thread } = &self;
        let mut misplaced_batches = 0;

        loop {
            let received = connection.pipeline.receive(&mut connection.input, &mut wire).await;
            let received = received.ok().filter(|bytes| *bytes > 0)?;

            // Mark both the current thread and the thread that first received the connection as busy, so that
            // neither exits before the replies are sent.
            let is_away = thread.number != home.number;
            let busy = (thread.local.begin(), is_away.then(|| home.local.begin()));
            // Let the thread's other ready connections receive first, so that all execute their commands together.
            let has_others = thread.local.turns.after_receiving(received).await;
            let now = time::now();
            client.begin(now);

            // This future is several times as large as the rest of a connection, so an idle one must not keep it.
            // Allocating first lets the compiler build it in place.
            let serving = Box::write(Box::new_uninit(), connection.serve_batch(&mut wire, has_others));
            let served = Box::into_pin(serving).await;
            // Return from the pool thread for heavy work, unless a command with very many arguments is still arriving.
            if connection.parser.incomplete_words() < offload::WORDS_MIN {
                offload::end().await;
            }
            client.end(time::now());
            served.ok()?;

            let is_stopping = shared.shutdown.is_stopping();
            if connection.pipeline.is_closing() || (is_stopping && !wire.has_buffered_input()) {
                let sent = wire.finish().await;
                drop(busy);
                // A refused client may still be sending. Closing at once would reset the connection and lose the
                // replies.
                if sent.is_ok() && connection.is_refused {
                    drop(connection);
                    wire.linger().await;
                }
                return None;
            }

            // Migrate if the connection has belonged on another thread for several batches in a row.
            let wanted = shared.threads.place(home.number, client.id, now);
            let Some(wanted) = wanted.filter(|wanted| wanted.number != thread.number) else {
                misplaced_batches = 0;
                continue;
            };

            misplaced_batches += 1;
            if misplaced_batches >= BATCHES_BEFORE_MOVE && !wire.has_buffered_input() && !wire.has_unsent() {
                misplaced_batches = 0;
                if wire.move_to(&wanted.runtime).is_ok() {
                    return Some((connection, wire, Arc::clone(wanted)));
                }
            }
        }
    }
}

struct Connection {
    input: Input,
    parser: Parser,
    batch: Batch,
    pipeline: Pipeline,
    /// Whether the connection is being closed while the client may still be sending. An immediate close would then
    /// reset it, and the client would lose the replies to writes that were executed.
    is_refused: bool,
}

impl Connection {
    /// Executes the received input and any input that has arrived since, then sends all replies after a
    /// single wait for durability. Returns when the client has read the replies or sent more. `has_others`
    /// means that other connections take their [turns](crate::net::turns) with this one.
    async fn serve_batch(&mut self, wire: &mut ClientSocket, has_others: bool) -> io::Result<()> {
        let mut input_bytes = 0;
        loop {
            input_bytes += self.input.unused().len();
            self.serve_input(wire).await?;

            if self.is_refusing() {
                Box::pin(self.refuse_rest(input_bytes, wire)).await?;
                break;
            }
            if self.pipeline.is_closing() || input_bytes >= BATCH_BYTES_MAX {
                break;
            }

            match self.input.receive_more(wire).await {
                None => break,
                Some(Ok(received)) if received > 0 => {}
                // The client has closed its side, or the connection is broken. The preceding commands still
                // get their replies, in case the client is still reading.
                Some(_) => {
                    self.pipeline.close();
                    break;
                }
            }
        }

        // Let the other connections execute before any of them sends. A wait for a commit has that effect anyway.
        if has_others && !self.pipeline.output.awaits_commit() {
            give_way().await;
        }

        self.pipeline.flush(wire).await?;
        // The watchdog for stalled requests expects no more progress from this client.
        self.pipeline.session.client.progress.activity.rest();

        // A subscriber must not wait here, because it also has to wait for messages.
        if self.pipeline.is_listening() { Ok(()) } else { wire.until_more().await }
    }

    /// Returns whether a failure makes the connection refuse the rest of its pipeline.
    fn is_refusing(&self) -> bool {
        self.pipeline.refusal.is_some() || self.pipeline.session.has_wrong_context()
    }

    /// Receives and refuses the rest of an interrupted pipeline, which is whatever arrives before the client can know
    /// of the failure. `bytes` is the size of the input so far. The pipeline counts as ended when too little input
    /// arrives in an interval. If it lasts for `REST_TIME_MAX`, the connection is closed.
    async fn refuse_rest(&mut self, mut bytes: usize, wire: &mut ClientSocket) -> io::Result<()> {
        let close_at = time::now() + REST_TIME_MAX;
        // The first interval only takes what has already arrived.
        let mut until = time::now() + Duration::from_millis(1);
        let mut bytes_to_continue = FIRST_PIECE_BYTES;
        let mut idle_time = Duration::ZERO;

        while !self.pipeline.is_closing() {
            let start = time::now();
            let received = timeout_at(until, self.input.receive(wire)).await;
            idle_time += start.elapsed();

            match received {
                Ok(Ok(received @ 1..)) => {
                    bytes += received;
                    self.serve_input(wire).await?;
                    // A later command may have made up for the failed one, such as a `SELECT` that succeeds.
                    if !self.is_refusing() {
                        return Ok(());
                    }
                    if time::now() >= close_at {
                        self.is_refused = true;
                        self.pipeline.close();
                    }
                }
                Ok(_) => self.pipeline.close(),
                Err(_) if bytes < bytes_to_continue => break,
                // A busy shared connection looks like an endless pipeline, and would be closed again and again. But
                // it leaves the server waiting, which a pipeline does only on a slow network.
                Err(_) if idle_time >= REST_INTERVAL / 2 && self.pipeline.has_lasting_refusal() => break,
                // The interval has ended with enough input for the pipeline to continue, so the next one begins.
                Err(_) => {
                    bytes = 0;
                    bytes_to_continue = REST_BYTES;
                    until = time::now() + REST_INTERVAL;
                    idle_time = Duration::ZERO;
                }
            }
        }

        // A command that has arrived in part still belongs to the pipeline.
        if self.input.unused().is_empty() {
            self.pipeline.refusal = None;
            self.pipeline.session.end_pipeline();
        }
        Ok(())
    }

    /// Executes all complete commands of the input. It then prepares the buffer for the next read. Invalid input, or a
    /// command that is too long to be buffered, closes the connection with an error.
    async fn serve_input(&mut self, wire: &mut ClientSocket) -> io::Result<()> {
        loop {
            self.batch.clear();
            let bulk_bytes_max = self.pipeline.settings().bulk_bytes_max;
            let limits = Limits { bulk_bytes_max, authenticated: self.pipeline.is_authenticated() };
            let parsed = self.parser.parse(self.input.unused(), limits, &mut self.batch);

            // With very many arguments, continue on a pool thread, so as not to delay this thread's other connections.
            if self.batch.spans().len().max(self.parser.incomplete_words()) >= offload::WORDS_MIN {
                offload::begin().await;
                self.parser.shrink();
            }

            self.pipeline.run(self.input.unused(), &self.batch, wire).await?;
            self.input.consume(parsed.consumed);

            // A blocked client may wait for long, so release its buffers first.
            if self.pipeline.waiting.is_some() {
                self.batch.shrink();
                if self.input.unused().is_empty() {
                    self.input.settle(0, wire).await?;
                }
                self.pipeline.wait_deferred(wire).await?;
            }

            if self.pipeline.is_closing() {
                break;
            }
            if let Some(error) = parsed.error {
                // If an earlier command of this batch has logged in, parse the failed one again under the higher
                // limits.
                let has_logged_in = !limits.authenticated && self.pipeline.is_authenticated();
                if has_logged_in && parsed.consumed > 0 && self.input.unused().starts_with(b"*") {
                    continue;
                }
                self.refuse(error.to_string());
                break;
            }
            if !parsed.more {
                self.check_incomplete_command();
                break;
            }
        }

        if self.is_refused {
            // The rest of the command is discarded, so it needs no buffer.
            return Ok(());
        }

        self.batch.shrink();
        self.parser.shrink();
        wire.set_used(MemoryUse::Words, self.parser.memory_bytes());
        self.input.settle(self.parser.announced_bytes(), wire).await
    }

    /// Closes the connection with an error if the command that is being received is too long to be buffered: either by
    /// itself, or, if it needs more than a pooled buffer, together with the commands that are queued for `EXEC`.
    fn check_incomplete_command(&mut self) {
        let bytes = self.parser.announced_bytes().max(self.input.unused().len()) as u64;
        if bytes == 0 {
            return;
        }

        let bytes_max = self.pipeline.settings().query_buffer_bytes_max;
        let with_queue = bytes + self.pipeline.session.queued_bytes() as u64;
        let (what, bytes) = if bytes > bytes_max {
            ("command", bytes)
        } else if bytes > INPUT_BYTES as u64 && with_queue > self.pipeline.shared().memory.single_bytes_max()
        {
            ("transaction", with_queue)
        } else {
            return;
        };

        counters::add(&self.pipeline.shared().counters.closed_long_command, 1);
        self.refuse(format!(
            "ERR Protocol error: a {what} of {bytes} bytes is over the limit of {bytes_max} (client-query-buffer-limit)"
        ));
    }

    /// Closes the connection because of invalid input, with an error.
    fn refuse(&mut self, reason: String) {
        self.is_refused = true;
        self.pipeline.close_with(Reply::Error(ErrorReply::new(reason)));
    }
}
