//! A connection of the Redis protocol, one command at a time.

use super::reply::Reply;
use std::io::{self, BufReader, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

/// The connect timeout.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// The address of the server, and the state that each new connection must set up.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Target {
    /// `host:port`.
    pub(crate) address: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// The namespace or database number; `None` for the default.
    pub(crate) namespace: Option<String>,
    /// Whether to use RESP3.
    pub(crate) is_version_3: bool,
}

pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    /// Connects and sets up the state in `target`. `within` is the timeout for each reply.
    pub(crate) fn open(target: &Target, within: Option<Duration>) -> Result<Connection, String> {
        let address = &target.address;
        let failed = |error: &dyn std::fmt::Display| format!("could not connect to {address}: {error}");
        let resolved = address.to_socket_addrs().map_err(|error| failed(&error))?;
        let mut refused = "the name has no address".to_owned();
        let mut connected = None;
        for one in resolved {
            match TcpStream::connect_timeout(&one, within.unwrap_or(CONNECT_WITHIN)) {
                Ok(stream) => {
                    connected = Some(stream);
                    break;
                }
                Err(error) => refused = error.to_string(),
            }
        }
        let stream = connected.ok_or_else(|| failed(&refused))?;
        let prepared = stream.set_nodelay(true).and_then(|()| stream.set_read_timeout(within));
        prepared.map_err(|error| failed(&error))?;
        let mut connection = Connection { stream: BufReader::new(stream) };
        for words in target.greeting() {
            let reply = connection.call(&words).map_err(|error| failed(&error))?;
            if let Reply::Error(error) = reply {
                let name =
                    words.first().map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default();
                return Err(format!("{name} was refused: {}", String::from_utf8_lossy(&error)));
            }
        }
        Ok(connection)
    }

    /// Sets the timeout for later replies.
    pub(crate) fn answer_within(&self, time: Duration) -> io::Result<()> {
        self.stream.get_ref().set_read_timeout(Some(time))
    }

    /// Sends a command and reads its reply.
    pub(crate) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            let word = word.as_ref();
            bytes.extend(format!("${}\r\n", word.len()).bytes());
            bytes.extend_from_slice(word);
            bytes.extend(b"\r\n");
        }
        self.stream.get_mut().write_all(&bytes)?;
        self.read()
    }

    /// Waits for a reply or message.
    pub(crate) fn read(&mut self) -> io::Result<Reply> {
        Reply::read(&mut self.stream)
    }

    /// Returns whether the server has closed the connection since the last reply, in which case nothing sent
    /// would be executed.
    pub(crate) fn is_closed(&self) -> bool {
        let stream = self.stream.get_ref();
        if stream.set_nonblocking(true).is_err() {
            return true;
        }
        let seen = stream.peek(&mut [0]);
        let is_open = match seen {
            Ok(bytes) => bytes > 0,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        stream.set_nonblocking(false).is_err() || !is_open
    }
}

impl Target {
    fn greeting(&self) -> Vec<Vec<Vec<u8>>> {
        let words = |all: &[&str]| all.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
        let mut all = Vec::new();
        match (&self.user, &self.password) {
            (Some(user), Some(password)) => all.push(words(&["AUTH", user, password])),
            (None, Some(password)) => all.push(words(&["AUTH", password])),
            _ => {}
        }
        if self.is_version_3 {
            all.push(words(&["HELLO", "3"]));
        }
        if let Some(namespace) = &self.namespace {
            all.push(words(&["SELECT", namespace]));
        }
        all
    }
}
