//! Splits a line into words, with the quoting rules of redis-cli.

/// The words of a line; `None`: a quote is not closed, or text follows it without a space.
pub fn split(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line;
    loop {
        rest = rest.trim_ascii_start();
        if rest.is_empty() {
            return Some(words);
        }

        let mut word = Vec::new();
        loop {
            match rest {
                [] => break,
                [space, ..] if space.is_ascii_whitespace() => break,
                [quote @ (b'"' | b'\''), after @ ..] => {
                    rest = quoted(*quote, after, &mut word)?;
                    if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                        return None;
                    }
                }
                [byte, after @ ..] => {
                    word.push(*byte);
                    rest = after;
                }
            }
        }
        words.push(word);
    }
}

/// Splits input into its commands: one for each line, except that a line break within quotes is part of a
/// word. A quote that is never closed takes all that follows it, so that none of that is executed.
pub fn commands(input: &[u8]) -> Vec<&[u8]> {
    let mut commands = Vec::new();
    let mut start = input;
    let mut rest = input;
    while let [byte, after @ ..] = rest {
        if matches!(byte, b'\n' | b'\r') {
            commands.push(&start[..start.len() - rest.len()]);
            start = after;
        }
        let is_quote = matches!(byte, b'"' | b'\'');
        rest = if is_quote { quoted(*byte, after, &mut Vec::new()).unwrap_or_default() } else { after };
    }

    commands.push(start);
    commands.retain(|command| !command.trim_ascii().is_empty());
    commands
}

/// Appends the text up to the closing quote to `word`, and returns the rest of the input.
fn quoted<'l>(quote: u8, mut rest: &'l [u8], word: &mut Vec<u8>) -> Option<&'l [u8]> {
    loop {
        rest = match rest {
            [] => return None,
            [b'\\', b'x', high, low, after @ ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                let digit = |digit: u8| char::from(digit).to_digit(16).unwrap_or(0) as u8;
                word.push(digit(*high) * 16 + digit(*low));
                after
            }
            [b'\\', letter, after @ ..] if quote == b'"' => {
                word.push(match letter {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                after
            }
            [b'\\', b'\'', after @ ..] if quote == b'\'' => {
                word.push(b'\'');
                after
            }
            [byte, after @ ..] if *byte == quote => return Some(after),
            [byte, after @ ..] => {
                word.push(*byte);
                after
            }
        };
    }
}

/// Appends bytes in quotes. Anything but printable ASCII is escaped, so that it cannot control a terminal.
pub fn quote(bytes: &[u8], to: &mut Vec<u8>) {
    to.push(b'"');
    for byte in bytes {
        match byte {
            b'"' | b'\\' => to.extend([b'\\', *byte]),
            b'\n' => to.extend(b"\\n"),
            b'\r' => to.extend(b"\\r"),
            b'\t' => to.extend(b"\\t"),
            7 => to.extend(b"\\a"),
            8 => to.extend(b"\\b"),
            b' '..=b'~' => to.push(*byte),
            other => to.extend(format!("\\x{other:02x}").bytes()),
        }
    }
    to.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_those_of_redis_cli() {
        let words = |line: &str| split(line.as_bytes());
        assert_eq!(words("  SET  a\t1 "), Some(vec![b"SET".to_vec(), b"a".to_vec(), b"1".to_vec()]));
        assert_eq!(
            words(r#""a\x00\n\"\q" 'it\'s \n' """#),
            Some(vec![b"a\0\n\"q".to_vec(), b"it's \\n".to_vec(), vec![]])
        );
        assert_eq!(words(r#"a"b c" d"#), Some(vec![b"ab c".to_vec(), b"d".to_vec()]));
        for bad in ["\"a", "'a", "\"a\"b", "\"a\\"] {
            assert_eq!(words(bad), None, "{bad}");
        }
        assert_eq!(words(" "), Some(vec![]));
    }

    #[test]
    fn a_line_break_outside_quotes_ends_a_command() {
        let cases: [(&str, &[&str]); 4] = [
            ("DEL a\nGET b\r\n\n GET c\rGET d", &["DEL a", "GET b", " GET c", "GET d"]),
            ("EVAL \"a\n\\\"b\" 0\nSET k 'x\ny'\n", &["EVAL \"a\n\\\"b\" 0", "SET k 'x\ny'"]),
            ("GET a\nSET k \"open\nDEL b", &["GET a", "SET k \"open\nDEL b"]),
            (" \n", &[]),
        ];
        for (input, expected) in cases {
            let expected: Vec<_> = expected.iter().map(|command| command.as_bytes()).collect();
            assert_eq!(commands(input.as_bytes()), expected, "{input:?}");
        }
    }

    #[test]
    fn quoted_bytes_round_trip() {
        let bytes: Vec<u8> = (0..=255).collect();
        let mut text = Vec::new();
        quote(&bytes, &mut text);
        assert!(text.iter().all(|byte| (b' '..=b'~').contains(byte)));
        assert_eq!(split(&text), Some(vec![bytes]));
    }
}
