//! A minimal client of the Redis protocol. It only finds where replies end and which of them are errors.

use super::client::{Answer, Duplex, Problem, open};
use super::options::Options;
use super::workload::{Operation, key_name};
use std::io::Write as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The number of bytes reserved for one read.
const READ_BYTES: usize = 64 << 10;

/// A RESP connection.
pub(crate) struct RespClient {
    stream: Box<dyn Duplex>,
    value: Vec<u8>,
    sent: Vec<u8>,
    received: Vec<u8>,
}

impl RespClient {
    /// Connects, authenticates, selects the namespace and sets the read mode.
    pub(crate) async fn connect(
        options: &Options,
        address: &str,
        value: Vec<u8>,
    ) -> Result<RespClient, Problem> {
        let stream = open(options, address).await?;
        let mut client = RespClient { stream, value, sent: Vec::new(), received: Vec::new() };

        let word = |word: &Option<String>| word.clone().map(|word| vec![word]);
        let Options { login, namespace, read, .. } = options;
        let steps = [("AUTH", login.clone()), ("SELECT", word(namespace)), ("CONSISTENCY READ", word(read))];
        for (command, rest) in steps {
            let Some(rest) = rest else { continue };
            let words: Vec<_> =
                command.split(' ').chain(rest.iter().map(String::as_str)).map(str::as_bytes).collect();
            encode_command(&mut client.sent, &words)?;

            let mut answers = Vec::new();
            client.exchange(1, &mut answers).await?;
            if let Some(Answer::Error(error)) = answers.pop() {
                return Err(Problem::Refused(format!("{command}: {error}")));
            }
        }
        Ok(client)
    }

    /// Sends the operations as a pipeline and waits for all replies.
    pub(crate) async fn perform(
        &mut self,
        operations: &[Operation],
        answers: &mut Vec<Answer>,
    ) -> Result<(), Problem> {
        for operation in operations {
            let key = key_name(operation.key);
            if operation.is_read {
                encode_command(&mut self.sent, &[b"GET", key.as_bytes()])?;
            } else {
                encode_command(&mut self.sent, &[b"SET", key.as_bytes(), &self.value])?;
            }
        }
        self.exchange(operations.len(), answers).await
    }

    /// Sends the encoded commands, and appends `count` replies to `answers`.
    async fn exchange(&mut self, count: usize, answers: &mut Vec<Answer>) -> Result<(), Problem> {
        self.stream.write_all(&self.sent).await?;
        self.stream.flush().await?;
        self.sent.clear();

        let mut offset = 0;
        let mut replies_left = count;
        while replies_left > 0 {
            match reply(self.received.get(offset..).unwrap_or_default())? {
                Some((answer, length)) => {
                    answers.push(answer);
                    offset += length;
                    replies_left -= 1;
                }
                // The next reply is incomplete, so the parsed ones are discarded and more is read.
                None => {
                    self.received.drain(..offset);
                    offset = 0;
                    self.received.reserve(READ_BYTES);
                    if self.stream.read_buf(&mut self.received).await? == 0 {
                        return Err(Problem::Broken(String::from("the node closed the connection")));
                    }
                }
            }
        }

        self.received.drain(..offset);
        Ok(())
    }
}

fn encode_command(into: &mut Vec<u8>, words: &[&[u8]]) -> std::io::Result<()> {
    write!(into, "*{}\r\n", words.len())?;
    for word in words {
        write!(into, "${}\r\n", word.len())?;
        into.extend_from_slice(word);
        into.extend_from_slice(b"\r\n");
    }
    Ok(())
}

/// Parses the first reply in `bytes` and returns it with its length; `None` if it is incomplete. An array
/// counts as a success, whatever it contains.
fn reply(bytes: &[u8]) -> Result<Option<(Answer, usize)>, Problem> {
    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else { return Ok(None) };
    let line = bytes.get(1..end).unwrap_or_default();
    let text = || String::from_utf8_lossy(line).into_owned();
    match bytes.first() {
        Some(b'+' | b':') => Ok(Some((Answer::Done, end + 2))),
        Some(b'-') => {
            let code = text().split_whitespace().next().unwrap_or("ERR").to_owned();
            // Errors are counted by their code, but the generic code says nothing without its text.
            let message = if code == "ERR" { text() } else { code };
            Ok(Some((Answer::Error(message), end + 2)))
        }
        Some(b'_') => Ok(Some((Answer::Missing, end + 2))),
        Some(b'$') if line == b"-1" => Ok(Some((Answer::Missing, end + 2))),
        Some(b'$') => {
            let length: usize =
                text().parse().map_err(|_| Problem::Broken(format!("invalid reply length {}", text())))?;
            let total_length = end + 2 + length + 2;
            Ok((bytes.len() >= total_length).then_some((Answer::Done, total_length)))
        }
        Some(b'*') => {
            let count: usize =
                text().parse().map_err(|_| Problem::Broken(format!("invalid array length {}", text())))?;
            let mut total_length = end + 2;
            for _ in 0..count {
                let Some((_, length)) = reply(bytes.get(total_length..).unwrap_or_default())? else {
                    return Ok(None);
                };
                total_length += length;
            }
            Ok(Some((Answer::Done, total_length)))
        }
        _ => Err(Problem::Broken(String::from("the node does not speak RESP"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parser_finds_the_end_of_each_reply() {
        let whole = b"$3\r\nabc\r\n+OK\r\n";
        for cut in 0..9 {
            assert!(reply(&whole[..cut]).unwrap().is_none(), "{cut}");
        }
        assert!(matches!(reply(whole), Ok(Some((Answer::Done, 9)))));
        assert!(matches!(reply(b"$-1\r\n"), Ok(Some((Answer::Missing, 5)))));
        let array = b"*2\r\n$3\r\nabc\r\n:7\r\n+OK\r\n";
        for cut in 0..17 {
            assert!(reply(&array[..cut]).unwrap().is_none(), "{cut}");
        }
        assert!(matches!(reply(array), Ok(Some((Answer::Done, 17)))));
        let Ok(Some((Answer::Error(error), 16))) =
            reply(b"-UNKNOWN no one\r\n").map(|r| r.map(|(a, n)| (a, n - 1)))
        else {
            panic!("an error")
        };
        assert_eq!(error, "UNKNOWN");
        assert!(reply(b"HTTP/1.1 400 Bad Request\r\n").is_err());
    }
}
