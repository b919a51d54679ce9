//! `CONFIG REWRITE`: writes settings that were changed at run time to the configuration file. Comments and
//! all other lines are preserved.

use crate::settings::{Settings, Sources, parse_toml};
use kvorum_node::{Durability, durability_name, replace_settings_file, text_file};
use kvorum_server::{ServerSettings, TlsSettings};
use std::fs;
use std::path::Path;

/// Writes the current settings to `file`. The file is replaced atomically and durably, and keeps its
/// permissions.
pub(crate) fn rewrite(
    file: &Path,
    sources: &Sources,
    server: &ServerSettings,
    durability: Durability,
    tls: Option<&TlsSettings>,
) -> Result<(), String> {
    let explain = |error: std::io::Error| error.to_string();
    let former = text_file::read_to_string(file).map_err(explain)?;

    let mut settings = live_settings(server, durability).to_vec();
    let stored = Settings::load(sources).map_err(|error| error.to_string())?;
    // A password that comes from its own file is never copied into the settings file.
    if let Some(password_file) = &stored.requirepass_file {
        if stored.requirepass != server.requirepass {
            return Err(format!(
                "the password differs from that in {}: change it there",
                password_file.display()
            ));
        }
        settings.retain(|(name, _)| *name != "requirepass");
    }

    for (name, path) in tls.into_iter().flat_map(tls_files) {
        let path = path.to_str().ok_or_else(|| format!("{name} is not in UTF-8: {}", path.display()))?;
        settings.push((name, path.into()));
    }

    let new = updated_text(&former, &settings)?;
    if new == former {
        return Ok(());
    }

    let permissions = fs::metadata(file).map_err(explain)?.permissions();
    replace_settings_file(file, new.as_bytes(), Some(&permissions)).map_err(explain)
}

/// Returns the settings that both `CONFIG SET` and the file support, as TOML values.
fn live_settings(server: &ServerSettings, durability: Durability) -> [(&'static str, toml::Value); 6] {
    let number = |number: usize| toml::Value::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let seconds = usize::try_from(server.timeout_seconds).unwrap_or(usize::MAX);
    [
        ("durability", durability_name(durability).into()),
        ("log", server.log_level.word().into()),
        ("max_clients", number(server.max_clients)),
        ("protected_mode", server.protected_mode.into()),
        ("requirepass", server.requirepass.clone().unwrap_or_default().into()),
        ("timeout", number(seconds)),
    ]
}

fn tls_files(tls: &TlsSettings) -> [(&'static str, &Path); 2] {
    [("tls_certificate", &tls.certificate_file), ("tls_key", &tls.key_file)]
}

/// Returns the text of a configuration file, updated with these settings.
fn updated_text(text: &str, settings: &[(&'static str, toml::Value)]) -> Result<String, String> {
    let former_table = parse_toml(text)?;
    // A file may not set the password in both ways.
    let is_allowed = |name: &str| {
        name != "requirepass"
            || former_table.get("requirepass_file").is_none_or(|file| file.as_str() == Some(""))
    };
    let settings: Vec<_> = settings.iter().filter(|(name, _)| is_allowed(name)).collect();

    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for (name, value) in &settings {
        let line = format!("{name} = {value}");
        let is_its_line =
            |other: &&mut String| other.split_once('=').is_some_and(|(before, _)| before.trim() == *name);
        match (former_table.get(*name), lines.iter_mut().find(is_its_line)) {
            (Some(former), _) if former == value => {}
            (Some(_), Some(place)) => *place = line,
            (Some(_), None) => {
                return Err(format!("{name} is not written as `{name} = ...` on a line of its own"));
            }
            // Do not add a setting that is absent from the file and has its default value.
            (None, _) if is_default(name, value) => {}
            (None, _) => lines.push(line),
        }
    }

    let new = lines.join("\n") + "\n";
    // Verify the result, because a multi-line string may contain a line that looks like a setting.
    let new_table = parse_toml(&new)?;
    let is_correct =
        settings.iter().all(|(name, value)| new_table.get(*name).is_none_or(|parsed| parsed == value));
    if is_correct { Ok(new) } else { Err("the file's syntax does not allow a safe rewrite".into()) }
}

fn is_default(name: &str, value: &toml::Value) -> bool {
    let setting = crate::settings::TABLE.iter().find(|setting| setting.name == name);
    let text = match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Boolean(flag) => if *flag { "yes" } else { "no" }.to_owned(),
        other => other.to_string(),
    };
    setting.is_some_and(|setting| setting.default == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_with_changed_values_are_rewritten() {
        let settings = |password: &str, timeout: i64| {
            let mut server = ServerSettings::default();
            server.requirepass = (!password.is_empty()).then(|| password.to_owned());
            server.timeout_seconds = timeout.unsigned_abs();
            live_settings(&server, Durability::Synced)
        };
        let file = "# mine\ntimeout = 5 # seconds\nthreads = 2\n";
        assert_eq!(updated_text(file, &settings("", 5)).unwrap(), file);
        let new = updated_text(file, &settings("a\"b", 7)).unwrap();
        assert_eq!(new, "# mine\ntimeout = 7\nthreads = 2\nrequirepass = 'a\"b'\n");
        assert_eq!(
            updated_text(&new, &settings("", 7)).unwrap(),
            "# mine\ntimeout = 7\nthreads = 2\nrequirepass = \"\"\n"
        );
        assert!(
            updated_text("name = \"\"\"\ntimeout = 1\n\"\"\"\n\"timeout\" = 3\n", &settings("", 7)).is_err()
        );
    }
}
