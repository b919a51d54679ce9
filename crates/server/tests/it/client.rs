//! A server in this process, and clients that exchange raw bytes with it.

use kvorum_node::{Node, NodeSettings};
use kvorum_server::{Server, ServerSettings, ShutdownHandle};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tempfile::TempDir;

/// A timeout that no passing test reaches. It ends a test that would otherwise hang.
const READ_TIMEOUT: Duration = Duration::from_secs(180);

/// A running server.
pub(crate) struct TestServer {
    pub(crate) resp: SocketAddr,
    pub(crate) http: SocketAddr,
    /// The address of the listener for Redis Cluster clients, if the settings enable it.
    pub(crate) cluster: Option<SocketAddr>,
    pub(crate) sentinel: Option<SocketAddr>,
    pub(crate) shutdown: ShutdownHandle,
    pub(crate) node: Node,
    thread: Option<JoinHandle<()>>,
    /// The server's data directory. It is shared, so that a test can start another server on the same data
    /// afterwards.
    pub(crate) folder: Arc<TempDir>,
}

/// Starts a server with default settings.
pub(crate) fn start() -> TestServer {
    start_with(|_| {})
}

/// Starts a server with changed settings.
pub(crate) fn start_with(change: impl FnOnce(&mut ServerSettings)) -> TestServer {
    start_in(Arc::new(tempfile::tempdir().unwrap()), change)
}

/// Starts a server in a directory, which may already contain data.
pub(crate) fn start_in(folder: Arc<TempDir>, change: impl FnOnce(&mut ServerSettings)) -> TestServer {
    let node = Node::open(NodeSettings::new(folder.path().join("data"))).unwrap();
    start_on(node, folder, change)
}

/// Starts a server on a node whose store is in `folder`.
pub(crate) fn start_on(
    node: Node,
    folder: Arc<TempDir>,
    change: impl FnOnce(&mut ServerSettings),
) -> TestServer {
    let mut settings = ServerSettings::default();
    settings.resp = (Ipv4Addr::LOCALHOST, 0).into();
    settings.http = Some((Ipv4Addr::LOCALHOST, 0).into());
    settings.threads = 2;
    change(&mut settings);
    let bound = Server::bind(&settings).unwrap();
    let (resp, http, shutdown) =
        (bound.resp_address(), bound.http_address().unwrap(), bound.shutdown_handle());
    let cluster = bound.resp_cluster_address();
    let sentinel = bound.sentinel_address();
    let serving = node.clone();
    let thread = std::thread::spawn(move || bound.run(serving).unwrap());
    TestServer { resp, http, cluster, sentinel, shutdown, node, thread: Some(thread), folder }
}

impl TestServer {
    /// A new connection of the Redis protocol.
    pub(crate) fn connect(&self) -> Client {
        TestServer::connect_to(self.resp)
    }

    /// A new connection to the listener for cluster clients.
    pub(crate) fn connect_cluster(&self) -> Client {
        TestServer::connect_to(self.cluster.unwrap())
    }

    /// A connection to any server of the Redis protocol.
    pub(crate) fn connect_to(address: SocketAddr) -> Client {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        Client { stream: BufReader::new(stream) }
    }

    /// Waits until the server has ended by itself.
    pub(crate) fn join(&mut self) {
        self.thread.take().unwrap().join().unwrap();
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.shutdown.shutdown();
        if let Some(thread) = self.thread.take() {
            let ended = thread.join();
            let closed = self.node.shutdown();
            if !std::thread::panicking() {
                ended.unwrap();
                closed.unwrap();
            }
        }
    }
}

/// A connection of the Redis protocol. Replies are returned as text, with `|` for each line end.
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Sends bytes.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).unwrap();
    }

    /// The address under which the server knows this client.
    pub(crate) fn address(&self) -> SocketAddr {
        self.stream.get_ref().local_addr().unwrap()
    }

    /// Closes the sending side.
    pub(crate) fn finish_sending(&mut self) {
        self.stream.get_mut().shutdown(std::net::Shutdown::Write).unwrap();
    }

    /// Sends a command and reads its reply.
    pub(crate) fn call(&mut self, words: &str) -> String {
        let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        self.send(&encode(&words));
        self.reply()
    }

    /// Sends commands one after the other and compares each reply.
    pub(crate) fn script(&mut self, steps: &[(&str, &str)]) {
        for (words, reply) in steps {
            assert_eq!(self.call(words), *reply, "{words}");
        }
    }

    /// Reads a response of HTTP: its head and its body.
    pub(crate) fn response(&mut self) -> (String, Vec<u8>) {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(self.stream.read_line(&mut head).unwrap() > 0, "{head}");
        }
        let length = head
            .lines()
            .find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap()];
        self.stream.read_exact(&mut body).unwrap();
        (head, body)
    }

    /// Waits until the server has closed the connection.
    pub(crate) fn is_closed(&mut self) {
        let mut rest = Vec::new();
        // The read fails with a reset if the server closed the connection with unread input.
        if let Err(error) = self.stream.read_to_end(&mut rest) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "the connection is still open");
        }
    }

    /// Reads one reply.
    pub(crate) fn reply(&mut self) -> String {
        let mut line = String::new();
        assert!(self.stream.read_line(&mut line).unwrap() > 0, "the server closed the connection");
        let count = line[1..].trim_end().parse::<i64>().unwrap_or(-1);
        let mut text = line.trim_end().to_owned() + "|";
        let parts = match line.as_bytes()[0] {
            b'*' | b'~' | b'>' => count,
            b'%' => count * 2,
            b'$' | b'=' if count >= 0 => {
                let mut bytes = vec![0; usize::try_from(count).unwrap() + 2];
                self.stream.read_exact(&mut bytes).unwrap();
                text += &String::from_utf8_lossy(&bytes).trim_end().replace("\r\n", "|");
                text.push('|');
                0
            }
            _ => 0,
        };
        for _ in 0..parts {
            text += &self.reply();
        }
        text
    }

    /// Reads the first line of a reply.
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.stream.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Reads the content of a bulk string.
    pub(crate) fn bytes(&mut self) -> Vec<u8> {
        let mut line = String::new();
        self.stream.read_line(&mut line).unwrap();
        self.bulk_content(line.strip_prefix('$').unwrap().trim_end().parse().unwrap())
    }

    /// Reads the content of a bulk string whose first line has been read.
    pub(crate) fn bulk_content(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length + 2];
        self.stream.read_exact(&mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    }

    /// Reads until the server closes the connection.
    pub(crate) fn rest(&mut self) -> String {
        String::from_utf8(self.rest_bytes()).unwrap()
    }

    /// Like [`Client::rest`], for any bytes.
    pub(crate) fn rest_bytes(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.stream.read_to_end(&mut bytes) {
            Err(error) if error.kind() != std::io::ErrorKind::ConnectionReset => panic!("{error}"),
            _ => bytes,
        }
    }
}

/// A command in the protocol.
pub(crate) fn encode(words: &[&[u8]]) -> Vec<u8> {
    kvorum_testkit::encode_command(words)
}
