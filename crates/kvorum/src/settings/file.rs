//! Reads the settings file. Errors never quote a line, because it may contain a password.

use super::{Assignment, Setting, SettingsError, by_name, hint, redis};
use kvorum_node::text_file;
use std::path::Path;
use toml::de::DeTable;
use toml::{Table, Value};

/// Returns the settings in a file.
pub(super) fn read(file: &Path) -> Result<Vec<Assignment>, SettingsError> {
    let place = file.display().to_string();
    let invalid = |problem: String| SettingsError::new(&place, problem);
    let text =
        text_file::read_to_string(file).map_err(|error| invalid(format!("cannot be read: {error}")))?;
    let table = parse_toml(&text).map_err(|error| {
        if redis::is_redis_conf(&text) {
            invalid(format!("{error}. For a configuration of Redis, run `kvorum redis-server {place}`"))
        } else {
            invalid(error)
        }
    })?;

    // A second parse keeps the position of each value, because some conversions depend on how the file spells it.
    let (spans, _) = DeTable::parse_recoverable(&text);
    let mut assignments = Vec::new();
    for (key, value) in &table {
        let setting = by_name(key).ok_or_else(|| {
            invalid(match value {
                Value::Table(_) => format!("unknown section {key:?}: all settings belong at the top level"),
                _ => format!("unknown setting {key:?}{}", hint(key, |setting| setting.name.to_owned())),
            })
        })?;

        let source = spans.get_ref().get(key.as_str()).and_then(|value| text.get(value.span()));
        let value = as_text(setting, value, source.unwrap_or_default()).map_err(invalid)?;
        assignments.push(Assignment { setting, value, place: format!("{place}: {key}") });
    }
    Ok(assignments)
}

/// Parses TOML. The error gives the line and column, and the correct form if that line begins with the name of a setting.
/// It never quotes the line, which may contain a password.
pub(crate) fn parse_toml(text: &str) -> Result<Table, String> {
    text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or(text);
        let line = before.split('\n').count();
        let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;

        let name =
            text.lines().nth(line - 1).and_then(|line| line.trim().split([' ', '\t', '=', ':']).next());
        let form = name.and_then(by_name).map(|setting| format!("; {}", quoted_form(setting)));
        format!(
            "TOML parse error at line {line}, column {column}: {}{}",
            error.message().trim(),
            form.unwrap_or_default()
        )
    })
}

/// Converts a TOML value to the text that a flag would have. `source` is the value as the file spells it.
fn as_text(setting: &Setting, value: &Value, source: &str) -> Result<String, String> {
    let mismatch = || format!("{} is {}, expected {}", setting.name, value.type_str(), setting.value);
    match value {
        Value::String(text) => Ok(text.clone()),
        // Permissions are read as octal digits, so 0o770 must not become the decimal 504.
        Value::Integer(_) if setting.value == "MODE" => Ok(source.trim_start_matches("0o").to_owned()),
        Value::Integer(number) if !setting.is_free_text() || number.to_string() == source => {
            Ok(number.to_string())
        }
        // TOML would turn the password 1_000 into 1000, and the name 0x10 into 16.
        _ if setting.is_free_text() => {
            Err(format!("{} needs quotes; {}", setting.name, quoted_form(setting)))
        }
        Value::Boolean(flag) => Ok(super::parse::show_yes_no(*flag)),
        Value::Array(items) if setting.is_list() => {
            let items: Option<Vec<_>> = items.iter().map(Value::as_str).collect();
            items.map(|items| items.join(",")).ok_or_else(mismatch)
        }
        _ => Err(mismatch()),
    }
}

fn quoted_form(setting: &Setting) -> String {
    format!("the form is {} = '{}'", setting.name, setting.value)
}
