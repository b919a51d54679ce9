//! A connection to the Sentinel listener.

use super::commands::Directory;
use super::events::Event;
use super::services;
use super::subscriptions::{Push, Subscriptions};
use crate::base::protocol::Protocol;
use crate::base::time;
use crate::clients::Client;
use crate::memory::Reservation;
use crate::net::stream::Stream;
use crate::resp::parser::{Batch, Limits, Parser};
use crate::resp::writer;
use crate::session::{FAILED_LOGIN_PAUSE, Session, is_http};
use crate::shared::Shared;
use kvorum_model::{Args, Code, ErrorReply, Invariant, Reply, Run, SessionCommand, resolve};
use kvorum_node::Primaries;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The maximum length of a command. The longest useful one is a `HELLO` with a password.
const COMMAND_BYTES_MAX: usize = 16 << 10;

const READ_BYTES: usize = 512;

/// Output of this length is sent before the next command or event is handled.
const SEND_BYTES: usize = 16 << 10;

/// A client that reads nothing for this long is disconnected.
const SEND_WITHIN: Duration = Duration::from_secs(10);

struct Connection {
    stream: Stream,
    session: Session,
    local_address: SocketAddr,
    subscriptions: Subscriptions,
    output: Vec<u8>,
}

/// Serves a client of the Sentinel listener until either side closes the connection: executes its commands, and sends
/// it the events, such as a change of primary, that it has subscribed to. `reservation` accounts for the input buffer.
pub(crate) async fn serve(
    stream: Stream,
    shared: Arc<Shared>,
    client: Arc<Client>,
    local_address: SocketAddr,
    mut reservation: Reservation,
) {
    let mut events = shared.sentinel_events.0.subscribe();
    let session = Session::new(shared, client);
    let mut connection = Connection {
        stream,
        session,
        local_address,
        subscriptions: Subscriptions::default(),
        output: Vec::new(),
    };

    let mut input = Vec::new();
    let mut parser = Parser::default();
    while !connection.session.closing {
        input.reserve(READ_BYTES);
        reservation.set(input.capacity());

        let handled = tokio::select! {
            read = connection.stream.read_buf(&mut input) => match read {
                Ok(1..) => connection.execute_input(&mut input, &mut parser).await,
                Ok(0) | Err(_) => return,
            },
            events = events.recv() => match events {
                Ok(events) => connection.deliver(&events).await,
                // The client has missed events, so close the connection. It asks for the primary again when
                // it reconnects.
                Err(_) => return,
            },
        };
        if handled.is_err() || connection.send().await.is_err() {
            return;
        }
    }
}

impl Connection {
    /// Executes the complete commands of `input`, and removes them from it. Invalid input, or a command that is too
    /// long, gets an error and closes the connection.
    async fn execute_input(&mut self, input: &mut Vec<u8>, parser: &mut Parser) -> io::Result<()> {
        self.session.client.begin(time::now());
        // Commands are short here in any case, so the parser's lower limits before a login are not needed.
        let limits = Limits { bulk_bytes_max: COMMAND_BYTES_MAX as u64, authenticated: true };

        loop {
            let mut batch = Batch::default();
            let parsed = parser.parse(input, limits, &mut batch);
            let words: Vec<&[u8]> = batch
                .spans()
                .iter()
                .map(|span| input.get(span.start..span.end).expect_or_default())
                .collect();

            for args in batch.commands(&words) {
                self.execute(args).await?;
                if self.session.closing {
                    return Ok(());
                }
            }
            input.drain(..parsed.consumed);

            let error = match parsed.error {
                Some(error) => Some(error.to_string()),
                None if !parsed.more && input.len() > COMMAND_BYTES_MAX => {
                    Some("ERR Protocol error: the command is too long for the Sentinel listener".to_owned())
                }
                None => None,
            };
            if let Some(error) = error {
                self.reply(&Reply::Error(ErrorReply::new(error)));
                self.session.closing = true;
            }

            if !parsed.more {
                self.session.client.end(time::now());
                return Ok(());
            }
        }
    }

    /// Executes one command of a Sentinel client, and queues its reply or error. The connection is closed without a
    /// reply if the input is HTTP, or if the node has no majority or no users yet, except for `CKQUORUM`.
    async fn execute(&mut self, args: Args<'_>) -> io::Result<()> {
        if is_http(args.name()) {
            self.session.closing = true;
            return Ok(());
        }

        if self.session.needs_users() {
            self.session.wait_for_users(&[args]).await;
        }
        // Reload the permissions, which may have changed since the last command.
        self.session.settings();

        if let Err(error) = self.dispatch(args).await {
            if error.code() == Code::WrongPass {
                tokio::time::sleep(FAILED_LOGIN_PAUSE).await;
            }

            // Many clients fail at an error reply, but all ask the next sentinel if the connection breaks.
            let asks_for_quorum = args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"ckquorum"));
            if matches!(error.code(), Code::NoQuorum | Code::Loading) && !asks_for_quorum {
                self.session.closing = true;
                return Ok(());
            }
            self.reply(&Reply::Error(error));
        }

        self.send_if_long().await
    }

    /// Executes a command and queues its reply. The caller queues the reply for an error. Besides `SENTINEL`, `ROLE`
    /// and `INFO`, this listener has only subscriptions to its events, `PING`, and some commands about the connection.
    async fn dispatch(&mut self, args: Args<'_>) -> Result<(), ErrorReply> {
        use SessionCommand as C;
        let is = |name: &str| args.name().eq_ignore_ascii_case(name.as_bytes());

        if is("sentinel") || is("role") || is("info") {
            self.session.permit_sentinel()?;
            let shared = &self.session.shared;
            // This waits briefly for a successor if a primary has just been lost.
            let state = shared.sentinel_failover.reachable_primaries(&shared.node).await;
            let directory = self.directory(state);

            let reply = if is("role") {
                directory.role()
            } else if is("info") {
                directory.info(self.local_address.port())
            } else {
                directory.sentinel(args)?
            };
            self.reply(&reply);
            return Ok(());
        }

        let spec = resolve(args)?;
        if !matches!(spec.run, Run::Session(C::Auth | C::Hello | C::Quit)) {
            self.session.permit_sentinel()?;
        }

        match spec.run {
            Run::Session(command @ (C::Subscribe | C::PSubscribe | C::Unsubscribe | C::PUnsubscribe)) => {
                let confirmations = self.subscriptions.change(command, args.from(1))?;
                for push in &confirmations {
                    self.push(push);
                }
            }
            // As in Redis, a subscriber on RESP2 gets the reply to `PING` in the form of a message.
            Run::Answer(_)
                if is("ping") && self.subscriptions.len() > 0 && self.session.protocol == Protocol::Two =>
            {
                self.push(&vec![Reply::text("pong"), Reply::bulk(args.get(1).unwrap_or_default())]);
            }
            Run::Answer(answer) if is("ping") => self.reply(&answer(args)?),
            Run::Session(
                C::Auth
                | C::Hello
                | C::Quit
                | C::ClientId
                | C::ClientGetName
                | C::ClientSetName
                | C::ClientSetInfo,
            ) => {
                let reply = self.session.own(spec, args)?;
                self.reply(&reply.unwrap_or(Reply::Nil));
            }
            _ => {
                let name = spec.name.replace('|', " ");
                return Err(ErrorReply::new(format!(
                    "ERR unknown command '{name}' on the Sentinel listener: SENTINEL GET-MASTER-ADDR-BY-NAME returns the address for data"
                )));
            }
        }
        Ok(())
    }

    fn directory(&self, state: Primaries) -> Directory {
        let settings = self.session.shared.settings();
        let mut services =
            services::list(&self.session.shared.site(), &state, &settings, self.local_address.ip());
        services.retain(|service| self.session.may_discover(&service.namespace));

        let only_listed = (!settings.sentinel_lists_all).then(|| settings.sentinel_name.clone());
        Directory { state, services, only_listed }
    }

    /// Sends the client the events that it has subscribed to and may see.
    async fn deliver(&mut self, events: &[Event]) -> io::Result<()> {
        // Reload the permissions, which decide what the client may see.
        self.session.settings();
        for event in events {
            if self.session.may_discover(&event.namespace) {
                for push in self.subscriptions.messages(event) {
                    self.push(&push);
                }
                self.send_if_long().await?;
            }
        }
        Ok(())
    }

    fn reply(&mut self, reply: &Reply) {
        writer::write(&mut self.output, reply, self.session.protocol);
    }

    fn push(&mut self, push: &Push) {
        writer::push_length(&mut self.output, push.len(), self.session.protocol);
        for part in push {
            self.reply(part);
        }
    }

    async fn send_if_long(&mut self) -> io::Result<()> {
        if self.output.len() >= SEND_BYTES { self.send().await } else { Ok(()) }
    }

    async fn send(&mut self) -> io::Result<()> {
        let output = std::mem::take(&mut self.output);
        let sending = async {
            self.stream.write_all(&output).await?;
            self.stream.flush().await
        };
        tokio::time::timeout(SEND_WITHIN, sending).await?
    }
}
