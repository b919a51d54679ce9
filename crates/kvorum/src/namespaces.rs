//! `kvorum namespace`: lists, creates, changes and drops the namespaces of a running node.

use crate::ask::{HttpRequest, NodeClient, part, table};
use crate::output::{print_line, tell};
use crate::settings::Settings;
use clap::{Arg, ArgMatches};
use serde_json::{Map, Value};

const SET_WARNING: &str = "This command does not ask for confirmation. A shorter history permanently discards \
    earlier values. Enabling eviction, or lowering max-size under eviction, deletes keys.";

/// A subcommand of `kvorum namespace`.
pub(crate) enum Action {
    List,
    Create { name: String, settings: Vec<String> },
    Set { name: String, settings: Vec<String> },
    Drop { name: String },
}

impl Action {
    /// Returns the definitions of the subcommands.
    pub(crate) fn commands(flags: &[Arg]) -> Vec<clap::Command> {
        let name = || Arg::new("name").value_name("NAME").required(true).help("Name of the namespace");
        let settings = |least| {
            let help = "Settings, as SETTING=VALUE or SETTING VALUE: mode, shards (both fixed at creation), groups, pipelines, replication, durability, history, grace, read, conflicts, events, expiry, max-size, eviction, leader-zone, history-size";
            Arg::new("setting").value_name("SETTING=VALUE").num_args(least..).required(least > 0).help(help)
        };
        let command =
            |word, about| clap::Command::new(word).about(about).args(flags).args_override_self(true);

        vec![
            command("list", "List the namespaces"),
            command("create", "Create a namespace").arg(name()).arg(settings(0)),
            command("set", "Change the settings of a namespace")
                .after_help(SET_WARNING)
                .arg(name())
                .arg(settings(1)),
            command("drop", "Drop a namespace and delete all its data").arg(name()),
        ]
    }

    /// Parses the subcommand `word`.
    pub(crate) fn of(word: &str, matches: &ArgMatches) -> Action {
        let name = || matches.get_one::<String>("name").cloned().unwrap_or_default();
        let settings = || matches.get_many("setting").into_iter().flatten().cloned().collect();
        match word {
            "create" => Action::Create { name: name(), settings: settings() },
            "set" => Action::Set { name: name(), settings: settings() },
            "drop" => Action::Drop { name: name() },
            _ => Action::List,
        }
    }
}

/// Executes a namespace subcommand.
pub(crate) fn namespace(settings: &Settings, action: &Action) -> Result<(), String> {
    let client = NodeClient::of(settings, "this command")?;
    let path = |name: &str| format!("/v1/ns/{}", part(name));

    match action {
        Action::List => {
            let all = client.json("/v1/ns", &HttpRequest::Get)?;
            tell!("{}", listing(all["namespaces"].as_array().map(Vec::as_slice).unwrap_or_default()));
        }
        Action::Create { name, settings } => {
            // The precondition makes the request fail if the namespace exists, and that of `Set` if it does not.
            let created = client.json(&path(name), &HttpRequest::Put(&object(settings)?, "If-None-Match"))?;
            tell!("{}", listing(&[created]));
        }
        Action::Set { name, settings } => {
            let changed = client.json(&path(name), &HttpRequest::Put(&object(settings)?, "If-Match"))?;
            tell!("{}", listing(&[changed]));
        }
        Action::Drop { name } => {
            client.json(&path(name), &HttpRequest::Delete)?;
            print_line!("dropped {name}");
        }
    }
    Ok(())
}

/// Converts `SETTING=VALUE` and `SETTING VALUE` arguments to a JSON object.
fn object(settings: &[String]) -> Result<Value, String> {
    let mut object = Map::new();
    let mut words = settings.iter().map(String::as_str);
    while let Some(setting) = words.next() {
        // Without `=`, the value is the next word, unless that is itself a `SETTING=VALUE`.
        let pair = setting
            .split_once('=')
            .or_else(|| Some((setting, words.next().filter(|value| !value.contains('='))?)));
        let (word, value) = pair.ok_or_else(|| format!("{setting:?} is not a SETTING=VALUE"))?;
        object.insert(word.to_ascii_lowercase(), value.into());
    }
    Ok(Value::Object(object))
}

/// Formats namespaces as a table. The settings without a column of their own appear as `name=value` in the last one.
fn listing(namespaces: &[Value]) -> String {
    let row = |namespace: &Value| -> Vec<String> {
        let text = |name: &str| match &namespace[name] {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };

        let rest = [
            "groups",
            "pipelines",
            "leader-zone",
            "history",
            "history-size",
            "read",
            "grace",
            "conflicts",
            "expiry",
            "max-size",
            "eviction",
        ]
        .into_iter();
        let rest: Vec<_> = rest
            .filter(|word| !namespace[*word].is_null())
            .map(|word| format!("{word}={}", text(word)))
            .collect();

        let columns = ["name", "mode", "shards", "replication", "durability"].into_iter().map(text);
        columns.chain([rest.join(" ")]).collect()
    };

    let rows: Vec<_> = namespaces.iter().map(row).collect();
    table(&["NAME", "MODE", "SHARDS", "COPIES", "DURABILITY", "OTHERS"], &rows)
}
