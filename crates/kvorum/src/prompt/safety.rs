//! Confirmation prompts for irreversible commands.

/// Returns the word that the user must type to confirm a command, and a description of its effect; `None` if
/// it needs no confirmation.
pub(crate) fn question(words: &[Vec<u8>], namespace: Option<&str>) -> Option<(String, String)> {
    let word =
        |at: usize| words.get(at).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default();
    let name = word(0).to_ascii_uppercase();
    let namespace = namespace.unwrap_or("0");
    match name.as_str() {
        "FLUSHALL" => Some((name, "deletes all keys of all databases".to_owned())),
        "FLUSHDB" => Some((namespace.to_owned(), format!("deletes all keys of {namespace}"))),
        "SHUTDOWN" if !word(1).eq_ignore_ascii_case("ABORT") => {
            Some((name, "shuts down the server".to_owned()))
        }
        "NAMESPACE" if word(1).eq_ignore_ascii_case("DROP") && words.len() == 3 => {
            Some((word(2), format!("deletes {} and all its data", word(2))))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destructive_commands_need_confirmation_by_name() {
        let asked = |line: &str| {
            let words: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            question(&words, Some("users")).map(|(word, _)| word)
        };
        assert_eq!(asked("flushall async").as_deref(), Some("FLUSHALL"));
        assert_eq!(asked("FLUSHDB").as_deref(), Some("users"));
        assert_eq!(asked("NAMESPACE drop shop").as_deref(), Some("shop"));
        assert_eq!(asked("shutdown nosave").as_deref(), Some("SHUTDOWN"));
        assert_eq!([asked("SHUTDOWN ABORT"), asked("DEL a"), asked("NAMESPACE LIST")], [None, None, None]);
    }
}
