//! Writes commands, and finds the ends of replies, in version 2 of the Redis protocol.

/// Appends a command to `output`.
pub(crate) fn encode(output: &mut Vec<u8>, words: &[&[u8]]) {
    let header = |output: &mut Vec<u8>, kind: u8, length: usize| {
        output.push(kind);
        output.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
        output.extend_from_slice(b"\r\n");
    };
    header(output, b'*', words.len());
    for word in words {
        header(output, b'$', word.len());
        output.extend_from_slice(word);
        output.extend_from_slice(b"\r\n");
    }
}

/// Returns the length of the reply at the start of `input`, or `None` if it is incomplete.
pub(crate) fn reply_length(input: &[u8]) -> Option<usize> {
    let (mut end, mut missing) = (0, 1);
    while missing > 0 {
        let rest = input.get(end..)?;
        let line = &rest[..rest.iter().position(|byte| *byte == b'\n')?];
        end += line.len() + 1;
        missing -= 1;
        match line {
            [b'$' | b'*', b'-', ..] => {}
            [b'$', digits @ .., _] => end += number(digits) + 2,
            [b'*', digits @ .., _] => missing += number(digits),
            _ => {}
        }
    }
    (end <= input.len()).then_some(end)
}

fn number(digits: &[u8]) -> usize {
    digits.iter().fold(0, |number, digit| number * 10 + usize::from(digit & 0xf))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_ends_only_with_its_last_byte() {
        let mut command = Vec::new();
        encode(&mut command, &[b"SET", b"", b"two\r\nlines\n"]);
        let nested = b"*3\r\n*2\r\n:1\r\n$-1\r\n*-1\r\n*0\r\n";
        for reply in [&b"+OK\r\n"[..], b"-ERR no\r\n", b"$-1\r\n", nested, &command] {
            assert_eq!(reply_length(&[reply, b":1\r\n"].concat()), Some(reply.len()));
            assert!((0..reply.len()).all(|length| reply_length(&reply[..length]).is_none()));
        }
    }
}
