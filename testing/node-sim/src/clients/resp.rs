//! The Redis protocol, for workloads whose keys and values are text.

use kvorum_sim_machines::{Socket, World};
use std::fmt::{self, Write};
use std::io;
use std::net::SocketAddrV4;

pub(crate) type Command = Vec<String>;

/// The codes of the errors by which the cluster says that it has not executed a command.
const REFUSALS: [&str; 9] = [
    "TRYAGAIN",
    "UNAVAILABLE",
    "CLUSTERDOWN",
    "NOREPLICAS",
    "BUSY",
    "LOADING",
    "MASTERDOWN",
    "READONLY",
    "MISCONF",
];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reply {
    Nil,
    Integer(i64),
    Text(String),
    Error(String),
    /// An array, or the keys and values of a map.
    Array(Vec<Reply>),
    Push(Vec<Reply>),
}

impl fmt::Debug for Reply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Nil => out.write_str("nil"),
            Reply::Integer(number) => number.fmt(out),
            Reply::Text(text) => text.fmt(out),
            Reply::Error(text) => write!(out, "-{text:?}"),
            Reply::Array(items) => items.fmt(out),
            Reply::Push(items) => write!(out, ">{items:?}"),
        }
    }
}

impl From<&str> for Reply {
    fn from(text: &str) -> Reply {
        Reply::Text(text.to_owned())
    }
}

impl From<String> for Reply {
    fn from(text: String) -> Reply {
        Reply::Text(text)
    }
}

impl From<usize> for Reply {
    fn from(count: usize) -> Reply {
        Reply::Integer(count as i64)
    }
}

impl<T: Into<Reply>> From<Option<T>> for Reply {
    fn from(value: Option<T>) -> Reply {
        value.map_or(Reply::Nil, Into::into)
    }
}

impl<T: Into<Reply>> FromIterator<T> for Reply {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Reply {
        Reply::Array(items.into_iter().map(Into::into).collect())
    }
}

/// Returns whether an error says that nothing was executed, because of the state of the cluster.
pub(crate) fn is_refusal(error: &str) -> bool {
    // The errors that have caused an `EXECABORT` are judged by themselves.
    error.split(' ').next().is_some_and(|code| REFUSALS.contains(&code) || code == "EXECABORT")
        || lacks_space(error)
}

/// Returns whether a write was refused because the disk or the namespace is full.
pub(crate) fn lacks_space(error: &str) -> bool {
    error.starts_with("ERR disk full") || error.starts_with("OOM ")
}

pub(crate) fn is_unknown(error: &str) -> bool {
    error.starts_with("UNKNOWN ")
}

impl Reply {
    pub(crate) fn text(&self) -> Option<&str> {
        if let Reply::Text(text) = self { Some(text) } else { None }
    }

    /// Returns an integer, or the number in a text.
    pub(crate) fn number(&self) -> Option<i64> {
        if let Reply::Integer(number) = self { Some(*number) } else { self.text()?.parse().ok() }
    }

    /// Returns the items of an array. Other replies have none.
    pub(crate) fn items(&self) -> &[Reply] {
        if let Reply::Array(items) = self { items } else { &[] }
    }

    /// Returns an item of an array, or nil.
    pub(crate) fn item(&self, index: usize) -> &Reply {
        self.items().get(index).unwrap_or(&Reply::Nil)
    }

    /// Returns the texts in an array.
    pub(crate) fn texts(&self) -> Vec<String> {
        self.items().iter().filter_map(Reply::text).map(str::to_owned).collect()
    }

    /// Returns the value of a field in a map, or nil.
    pub(crate) fn field(&self, name: &str) -> &Reply {
        let found = self.items().as_chunks().0.iter().find(|[field, _]| field.text() == Some(name));
        found.map_or(&Reply::Nil, |[_, value]| value)
    }

    /// Returns the errors in a reply, at any depth.
    pub(crate) fn errors(&self) -> Vec<&str> {
        if let Reply::Error(text) = self {
            vec![text]
        } else {
            self.items().iter().flat_map(Reply::errors).collect()
        }
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Reply::Error(text) if is_refusal(text))
    }

    /// Consumes one reply. Returns `None` if it is incomplete.
    fn parse(input: &mut &[u8]) -> Option<Reply> {
        let (line, rest) = input.split_at(memchr::memmem::find(input, b"\r\n")?);
        *input = &rest[2..];
        let line = String::from_utf8_lossy(line);
        let (kind, text) = line.split_at_checked(1).unwrap_or_default();
        Some(match (kind, text.parse::<i64>()) {
            ("_", _) | ("$" | "*", Ok(-1)) => Reply::Nil,
            ("+", _) => text.into(),
            ("-", _) => Reply::Error(text.to_owned()),
            (":", Ok(number)) => Reply::Integer(number),
            ("$", Ok(length)) => {
                let text = input.split_off(..length as usize + 2)?;
                String::from_utf8_lossy(&text[..length as usize]).into_owned().into()
            }
            ("*" | "%" | ">", Ok(count)) => {
                let count = if kind == "%" { 2 * count } else { count };
                let items = (0..count).map(|_| Reply::parse(input)).collect::<Option<_>>()?;
                if kind == ">" { Reply::Push(items) } else { Reply::Array(items) }
            }
            _ => Reply::Error(format!("MALFORMED {line}")),
        })
    }
}

pub(crate) struct Connection {
    socket: Socket,
    input: Vec<u8>,
}

impl Connection {
    pub(crate) async fn open(world: &World, address: SocketAddrV4) -> io::Result<Connection> {
        Ok(Connection { socket: Socket::connect(world, address).await?, input: Vec::new() })
    }

    pub(crate) async fn send(&mut self, commands: &[Command]) -> io::Result<()> {
        let mut text = String::new();
        for command in commands {
            write!(text, "*{}\r\n", command.len()).map_err(io::Error::other)?;
            command
                .iter()
                .try_for_each(|word| write!(text, "${}\r\n{word}\r\n", word.len()))
                .map_err(io::Error::other)?;
        }
        self.socket.write_all(text.as_bytes()).await
    }

    pub(crate) async fn read(&mut self) -> io::Result<Reply> {
        loop {
            let mut rest = &self.input[..];
            if let Some(reply) = Reply::parse(&mut rest) {
                self.input.drain(..self.input.len() - rest.len());
                return Ok(reply);
            }
            if self.socket.read(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    pub(crate) async fn pipeline(&mut self, commands: &[Command]) -> io::Result<Vec<Reply>> {
        self.send(commands).await?;
        let mut replies = Vec::with_capacity(commands.len());
        for _ in commands {
            replies.push(self.read().await?);
        }
        Ok(replies)
    }
}
