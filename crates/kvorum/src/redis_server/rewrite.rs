//! `CONFIG REWRITE` for a `redis.conf`: writes the settings and users that clients have changed. All other lines are preserved.

use super::syntax::Configuration;
use kvorum_node::{Durability, durability_name, replace_settings_file, text_file};
use kvorum_server::ChangedConfiguration;
use kvorum_transfer::words;
use std::path::{Path, PathBuf};

/// The settings whose values are several arguments.
const LISTS: [&str; 2] = ["client-output-buffer-limit", "save"];

/// The name of a directive, and the arguments of each of its lines.
type Replacement = (&'static str, Vec<String>);

/// The configuration file of a running server.
#[derive(Clone)]
pub(super) struct RedisConf {
    /// An absolute path, because the server changes its directory.
    path: PathBuf,
    /// Whether a directive `durability` overrides `appendfsync`.
    has_durability: bool,
    /// Whether an included file or the command line has users, which must not be defined twice.
    has_users_elsewhere: bool,
}

impl RedisConf {
    pub(super) fn of(configuration: &Configuration) -> Option<RedisConf> {
        let file = configuration.file.as_ref()?;
        let mut users = configuration.directives.iter().filter(|directive| directive.name == "user");
        Some(RedisConf {
            path: std::path::absolute(file).ok()?,
            has_durability: configuration.last("durability").is_some(),
            has_users_elsewhere: users.any(|user| !user.is_in(file)),
        })
    }

    /// Writes the changed settings and users into `redis.conf`, for `CONFIG REWRITE`. Replaces the file atomically and
    /// durably, and keeps its other lines and its permissions.
    pub(super) fn rewrite(
        &self,
        changed: &ChangedConfiguration,
        durability: Durability,
    ) -> Result<(), String> {
        let mut settings = changed.settings.clone();
        // Two directives set the durability. The one that counts at the next start must have the current value.
        if settings.contains_key("durability") || self.has_durability && settings.contains_key("appendfsync")
        {
            settings.insert("durability", durability_name(durability).to_owned());
        }

        let mut replacements: Vec<Replacement> = Vec::new();
        for (name, value) in settings {
            // Quoting would turn several arguments into one.
            let arguments = if LISTS.contains(&name) && !value.is_empty() { value } else { quoted(&value) };
            replacements.push((name, vec![arguments]));
        }
        if let Some(users) = &changed.users {
            replacements.push(("user", self.user_arguments(users)?));
        }
        write(&self.path, &replacements).map_err(|error| format!("{}: {error}", self.path.display()))
    }

    /// Converts lines of the form `user NAME RULE…` to the quoted arguments of `user` directives. Fails if users are also
    /// defined outside this file, because they would then be defined twice.
    fn user_arguments(&self, lines: &[Vec<u8>]) -> Result<Vec<String>, String> {
        if self.has_users_elsewhere {
            return Err(
                "the users have changed, but some come from an included file or the command line".to_owned()
            );
        }

        let arguments = |line: &Vec<u8>| {
            let line = str::from_utf8(line).map_err(|_| "the name or a rule of a user is not valid UTF-8")?;
            Ok(Vec::from_iter(line.split(' ').skip(1).map(quoted)).join(" "))
        };
        lines.iter().map(arguments).collect()
    }
}

/// Replaces the lines of these directives in the file at `path`. The file is not written if nothing changes.
fn write(path: &Path, replacements: &[Replacement]) -> std::io::Result<()> {
    let former = text_file::read(path)?;
    let mut lines: Vec<Vec<u8>> = former.split_inclusive(|byte| *byte == b'\n').map(Vec::from).collect();
    for (name, arguments) in replacements {
        set(&mut lines, name, arguments);
    }

    let new = lines.concat();
    if new == former {
        return Ok(());
    }
    let permissions = std::fs::metadata(path)?.permissions();
    replace_settings_file(path, &new, Some(&permissions))
}

/// Replaces the lines of a directive with one for each of `arguments`. These take the place of the last former line, unless a
/// file that is included later could override them.
fn set(lines: &mut Vec<Vec<u8>>, name: &str, arguments: &[String]) {
    let last = lines.iter().rposition(|line| is_directive(line, name) || is_directive(line, "include"));
    // The new lines go to the end if the directive is absent, or an `include` follows its last line.
    let place = last.filter(|place| is_directive(&lines[*place], name)).unwrap_or(lines.len());
    let lines_after_place = lines.split_off(place).into_iter().skip(1);

    lines.retain(|line| !is_directive(line, name));
    if let Some(unterminated) = lines.last_mut().filter(|line| !line.ends_with(b"\n")) {
        unterminated.push(b'\n');
    }
    lines.extend(arguments.iter().map(|arguments| format!("{name} {arguments}\n").into_bytes()));
    lines.extend(lines_after_place);
}

fn is_directive(line: &[u8], name: &str) -> bool {
    let words = words::split(line.trim_ascii()).unwrap_or_default();
    words.first().is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()))
}

/// Returns a value as a single argument, in quotes if necessary. Line breaks are escaped, so that a value cannot add a
/// directive to the file.
fn quoted(value: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
    if !value.is_empty() && value.bytes().all(is_plain) {
        return value.to_owned();
    }

    let escaped = value.bytes().map(|byte| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(byte)),
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_timeout(text: &str) -> String {
        let mut lines = text.split_inclusive('\n').map(Vec::from).collect();
        set(&mut lines, "timeout", &["7".to_owned()]);
        String::from_utf8(lines.concat()).unwrap()
    }

    #[test]
    fn the_new_line_is_the_one_that_counts() {
        assert_eq!(
            with_timeout("timeout 1\n# timeout 2\n TIMEOUT 3\nport 1"),
            "# timeout 2\ntimeout 7\nport 1"
        );
        assert_eq!(with_timeout("timeout 1\ninclude more"), "include more\ntimeout 7\n");
        assert_eq!(with_timeout("include more\ntimeout 1\nport 1\n"), "include more\ntimeout 7\nport 1\n");
        assert_eq!(with_timeout(""), "timeout 7\n");
    }

    #[test]
    fn any_value_is_read_back_as_one_argument() {
        for value in ["", "a", "a b", "\"'\\", "x\nport 1", "#é\0"] {
            let text = quoted(value);
            assert!(!text.contains('\n'));
            assert_eq!(words::split(text.as_bytes()), Some(vec![value.as_bytes().to_vec()]));
        }
    }
}
