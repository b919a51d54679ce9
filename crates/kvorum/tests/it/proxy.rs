//! A proxy for the Redis protocol, with which a test intervenes at a chosen command of a subcommand.

use kvorum_transfer::reply::Reply;
use std::io::{self, BufReader, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

/// The treatment of one command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Forward,
    /// Closes the connection instead of forwarding the command.
    Disconnect,
    /// Forwards the command, and closes the connection before its reply.
    LoseReply,
    /// Replies with this error instead of forwarding the command.
    Refuse(&'static str),
}

type Rule = Arc<Mutex<dyn FnMut(&[String]) -> Action + Send>>;

/// A proxy that stops accepting connections when it is dropped.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
}

impl Proxy {
    /// Starts a proxy that asks `rule` about each command, one at a time.
    pub(crate) fn start(server: SocketAddr, rule: impl FnMut(&[String]) -> Action + Send + 'static) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let proxy = Proxy { address: listener.local_addr().expect("an address"), is_stopped: Arc::default() };
        let (is_stopped, rule): (_, Rule) = (Arc::clone(&proxy.is_stopped), Arc::new(Mutex::new(rule)));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !is_stopped.load(SeqCst)) {
                let rule = Arc::clone(&rule);
                std::thread::spawn(move || relay(&client, server, &rule));
            }
        });
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, SeqCst);
        let _ = TcpStream::connect(self.address);
    }
}

/// A reader that keeps a copy of what is consumed from it.
struct Recording<'s> {
    input: BufReader<&'s TcpStream>,
    bytes: Vec<u8>,
}

impl io::Read for Recording<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(to)?;
        self.bytes.extend(&to[..count]);
        Ok(count)
    }
}

impl io::BufRead for Recording<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.bytes.extend(&self.input.buffer()[..count]);
        self.input.consume(count);
    }
}

impl Recording<'_> {
    /// Reads a command or a reply, and returns it with its bytes.
    fn next(&mut self) -> io::Result<(Reply, Vec<u8>)> {
        Ok((Reply::read(self)?, std::mem::take(&mut self.bytes)))
    }
}

fn relay(mut client: &TcpStream, server: SocketAddr, rule: &Rule) -> io::Result<()> {
    let mut server = &TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    let [mut commands, mut replies] =
        [client, server].map(|socket| Recording { input: BufReader::new(socket), bytes: Vec::new() });
    loop {
        let (command, bytes) = commands.next()?;
        let words: Vec<_> = command.into_items().iter().map(Reply::text).collect();
        let action = rule.lock().expect("no rule has panicked")(&words);
        if matches!(action, Action::Forward | Action::LoseReply) {
            server.write_all(&bytes)?;
        }
        match action {
            Action::Forward => client.write_all(&replies.next()?.1)?,
            Action::Refuse(error) => client.write_all(format!("-{error}\r\n").as_bytes())?,
            Action::LoseReply => return replies.next().and_then(|_| client.shutdown(Shutdown::Both)),
            Action::Disconnect => return client.shutdown(Shutdown::Both),
        }
    }
}
