//! `CONFIG GET` and `CONFIG SET`.

use crate::acl::DEFAULT;
use crate::net::tls::files;
use crate::session::Session;
use crate::status::configuration::{self, Entry};
use crate::status::maxmemory;
use kvorum_model::{Args, Case, ErrorReply, EventClasses, Reply, SessionCommand, glob_match};
use kvorum_node::{NamespaceChange, NamespaceId};

impl Session {
    /// `CONFIG GET pattern …`: the matching settings, each once.
    pub(crate) fn config_get(&self, args: Args<'_>) -> Reply {
        let matches = |name: &str| {
            args.from(2).iter().any(|pattern| glob_match(pattern, name.as_bytes(), Case::Ignored))
        };

        // Omit `requirepass` unless the server needs no password, because tools store the settings that they
        // read. The value itself decides, because the session's copy of the settings may be older.
        let is_open = self.shared.acl.table().is_open(&self.settings);
        let node_entries =
            configuration::TABLE.iter().filter(|entry| matches(entry.name) && entry.name != EVENTS);
        let mut pairs: Vec<_> = node_entries.map(|entry| (entry.name, (entry.get)(&self.shared))).collect();
        pairs.retain(|(name, value)| *name != PASSWORD || (is_open && value.is_empty()));

        // Some settings, including `EVENTS`, belong to a namespace rather than the node. Insert them in order of name.
        for (name, value) in self.settings_of_namespaces().into_iter().filter(|(name, _)| matches(name)) {
            let index = pairs.iter().take_while(|(other, _)| *other < name).count();
            pairs.insert(index, (name, value));
        }
        Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::text(name), Reply::bulk(value))).collect())
    }

    /// Returns the settings that belong to a namespace, each only if the user may use that namespace: `maxmemory` and
    /// its policy of the selected one, and `notify-keyspace-events`, which usually is that of database 0.
    fn settings_of_namespaces(&self) -> Vec<(&'static str, String)> {
        let may_see = |namespace: &str| self.login.rights.may_observe("config|get", namespace.as_bytes());
        let mut pairs = Vec::new();
        if may_see(&self.shared.name_of(self.namespace)) {
            pairs.extend(maxmemory::pairs(&self.shared, self.namespace));
        }

        let events_namespace =
            self.shared.node.namespaces().get(self.namespace_of_events("config|get").as_bytes());
        if let Some(info) = events_namespace
            && may_see(&info.name)
        {
            pairs.push((EVENTS, info.settings.events.to_string()));
        }
        pairs
    }

    /// Returns the namespace whose `events` the setting `notify-keyspace-events` stands for: database 0, whose events
    /// all numbered databases share, or the selected namespace for a user who may not use database 0.
    fn namespace_of_events(&self, command: &str) -> String {
        if self.login.rights.may_observe(command, b"0") {
            "0".to_owned()
        } else {
            self.shared.name_of(self.namespace)
        }
    }

    /// Executes a `CONFIG SET` that includes settings whose change may block: TLS files must be read,
    /// `notify-keyspace-events`, `maxmemory` and `maxmemory-policy` belong to a namespace, and `requirepass`
    /// belongs to the user `default` if [that user is stored](Session::is_password_stored). These settings are changed after the others.
    pub(crate) async fn config_set_blocking(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let (pairs, rest) = args.from(2).as_chunks::<2>();
        if !rest.is_empty() {
            return Err(ErrorReply::wrong_arity("config|set"));
        }

        let is_stored = self.is_password_stored();
        let (events, others): (Vec<&[&[u8]; 2]>, _) = pairs.iter().partition(|[name, _]| is_events(name));
        let (passwords, others): (Vec<&[&[u8]; 2]>, Vec<_>) =
            others.into_iter().partition(|[name, _]| is_stored && is_password(name));
        let (tls_files, others): (Vec<&[&[u8]; 2]>, Vec<_>) =
            others.into_iter().partition(|[name, _]| files::is_file(name));
        let (limits, others): (Vec<&[&[u8]; 2]>, Vec<_>) =
            others.into_iter().partition(|[name, _]| maxmemory::find(name).is_some());

        let is_duplicate = |name: &&str| {
            let has_name = |[other, _]: &&[&[u8]; 2]| other.eq_ignore_ascii_case(name.as_bytes());
            pairs.iter().filter(has_name).count() > 1
        };
        let duplicate = [EVENTS, PASSWORD, files::CERTIFICATE, files::KEY]
            .into_iter()
            .chain(maxmemory::NAMES)
            .find(is_duplicate);
        if let Some(name) = duplicate {
            return Err(failed(name, "duplicate parameter"));
        }

        // Validate the events, the limits and the TLS files before anything is changed.
        let parse_classes = |[_, letters]: &&[&[u8]; 2]| {
            let classes = std::str::from_utf8(letters).ok().and_then(EventClasses::parse);
            classes.ok_or_else(|| failed(EVENTS, "Invalid event class character. Use 'Ag$lshzxeKEtmdn'."))
        };
        let classes = events.first().map(parse_classes).transpose()?;
        let limits = self.limit_changes(&limits)?;
        let certificates = match tls_files.first() {
            None => None,
            Some([name, _]) => {
                let name = name.to_ascii_lowercase();
                let checked = files::check(&self.shared, &tls_files).await;
                checked.map_err(|why| failed(&String::from_utf8_lossy(&name), &why))?
            }
        };

        if !others.is_empty() {
            let mut words = vec![args.name(), args.at(1)];
            words.extend(others.into_iter().flatten());
            self.config_set(Args::new(&words))?;
        }

        if let (Some(in_use), Some(replacement)) = (&self.shared.certificates, certificates) {
            in_use.replace(replacement);
            for [name, path] in tls_files {
                let is_key = name.eq_ignore_ascii_case(files::KEY.as_bytes());
                let name = if is_key { files::KEY } else { files::CERTIFICATE };
                self.note_setting(name, String::from_utf8_lossy(path).into_owned());
            }
        }

        if let Some([_, password]) = passwords.first() {
            self.set_stored_password(password).await?;
        }

        if let Some(classes) = classes {
            let namespace = self.namespace_of_events("config|set");
            self.shared.node.namespaces().set(&namespace, vec![NamespaceChange::Events(classes)]).await?;
            self.note_setting(EVENTS, classes.to_string());
        }
        self.set_limits(limits).await?;
        Ok(Reply::Ok)
    }

    /// Executes `CONFIG SET requirepass` on the stored user `default`: makes `password` its only one or, if that is
    /// empty, lets it log in without any. The value is remembered for `CONFIG REWRITE`.
    async fn set_stored_password(&mut self, password: &[u8]) -> Result<(), ErrorReply> {
        let rules = match password {
            [] => vec![b"nopass".to_vec()],
            password => vec![b"resetpass".to_vec(), [&b">"[..], password].concat()],
        };
        self.set_rules(DEFAULT, &rules).await?;

        if let Ok(password) = str::from_utf8(password) {
            self.shared.changed_settings().insert(PASSWORD, password.to_owned());
        }
        Ok(())
    }

    /// Parses `maxmemory` and `maxmemory-policy`, and checks them against the namespaces that they apply to. Returns
    /// the changes of their settings, each with the name that the client has used.
    fn limit_changes(
        &self,
        pairs: &[&[&[u8]; 2]],
    ) -> Result<Vec<(&'static str, NamespaceChange)>, ErrorReply> {
        let namespaces = self.limited_namespaces();
        let mut changes = Vec::new();
        for (name, value) in pairs.iter().filter_map(|[name, value]| Some((maxmemory::find(name)?, value))) {
            let change = maxmemory::change(&self.shared, &namespaces, name, value);
            if let Some(change) = change.map_err(|reason| failed(name, &reason))? {
                changes.push((name, change));
            }
        }
        Ok(changes)
    }

    /// Returns whether `maxmemory` and `maxmemory-policy` apply to all numbered databases instead of the selected one.
    fn limits_all_databases(&self) -> bool {
        let selected = self.shared.node.current(self.namespace);
        self.settings.limits_all_databases && self.shared.node.namespaces().databases().contains(&selected)
    }

    /// Returns the namespaces that `maxmemory` and `maxmemory-policy` apply to.
    fn limited_namespaces(&self) -> Vec<NamespaceId> {
        if self.limits_all_databases() {
            self.shared.node.namespaces().databases()
        } else {
            vec![self.shared.node.current(self.namespace)]
        }
    }

    /// Applies changes of `maxmemory` and `maxmemory-policy`. The user must be allowed to use all namespaces that they
    /// apply to.
    async fn set_limits(&self, changes: Vec<(&'static str, NamespaceChange)>) -> Result<(), ErrorReply> {
        let (names, changes): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
        if changes.is_empty() {
            return Ok(());
        }

        let namespaces = self.shared.node.namespaces();
        let is_for_all = self.limits_all_databases();
        let ids = self.limited_namespaces();
        let targets: Vec<_> = ids.into_iter().map(|id| self.shared.name_of(id)).collect();

        if is_for_all
            && !targets.iter().all(|name| self.login.rights.may_observe("config|set", name.as_bytes()))
        {
            return Err(ErrorReply::new(
                "NOPERM this setting applies to databases that the user may not use",
            ));
        }

        for target in &targets {
            namespaces.set(target, changes.clone()).await?;
        }

        let values = maxmemory::pairs(&self.shared, self.namespace);
        let (_, policy) = maxmemory::of(&self.shared, self.namespace);
        for (name, value) in values {
            let is_set = names.contains(&name);
            if is_set {
                self.shared.audit.add(self.event("config_changed").with("object", name));
            }

            // The directive applies to all databases, so `CONFIG REWRITE` must not write the limit of a single namespace.
            // With a policy that evicts, a limit in the file that has had no effect so far would evict at the next start.
            if is_for_all && (is_set || !policy.is_off()) {
                self.shared.changed_settings().insert(name, value);
            }
        }
        Ok(())
    }

    /// Records a changed setting for the audit log and for `CONFIG REWRITE`.
    fn note_setting(&self, name: &'static str, value: String) {
        self.shared.audit.add(self.event("config_changed").with("object", name));
        self.shared.changed_settings().insert(name, value);
    }

    /// Whether `CONFIG SET requirepass` changes the stored user `default` instead of this node's settings. In
    /// a cluster it always does, because only stored users reach the other nodes.
    fn is_password_stored(&self) -> bool {
        self.shared.node.is_clustered() || !self.shared.acl.table().default_follows_settings()
    }

    /// `CONFIG SET name value …`: changes all settings or none. It never waits, so it refuses the changes that need
    /// `config_set_blocking`, which only reach it inside `MULTI`.
    pub(crate) fn config_set(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let words = args.from(2);
        let (pairs, rest) = words.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(ErrorReply::wrong_arity("config|set"));
        }

        // A memory limit is accepted only if it would change nothing, because a change would have to wait.
        let mut changes = Vec::with_capacity(pairs.len());
        if let Some((name, _)) = self.limit_changes(&pairs.iter().collect::<Vec<_>>())?.first() {
            return Err(failed(name, "not possible inside MULTI"));
        }

        for [name, value] in pairs.iter().filter(|[name, _]| maxmemory::find(name).is_none()) {
            let shown = String::from_utf8_lossy(name.get(..64).unwrap_or(name)).into_owned();
            let entry =
                configuration::TABLE.iter().find(|entry| entry.name.as_bytes().eq_ignore_ascii_case(name));
            let Some(entry) = entry else {
                return Err(ErrorReply::new(format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{shown}'"
                )));
            };

            if entry.name == PASSWORD && self.is_password_stored() {
                return Err(failed(entry.name, "not possible inside MULTI"));
            }
            if changes.iter().any(|(other, _): &(&Entry, _)| other.name == entry.name) {
                return Err(failed(entry.name, "duplicate parameter"));
            }

            // Tools write back what they have read, so the current value is accepted for an immutable
            // setting.
            if entry.set.is_some() || (entry.get)(&self.shared).as_bytes() != *value {
                changes.push((entry, *value));
            }
        }

        let had_password = self.shared.settings().requirepass.is_some();
        self.shared.change(|settings| {
            // A setter may return a new durability for the node, which is applied only once all setters have succeeded.
            let mut apply_after = Vec::new();
            for (entry, value) in &changes {
                let text = std::str::from_utf8(value)
                    .map_err(|_| failed(entry.name, "argument is not valid UTF-8"))?;
                let set = entry.set.ok_or_else(|| failed(entry.name, "can't set immutable config"))?;
                apply_after.extend(set(settings, text).map_err(|reason| failed(entry.name, &reason))?);
            }
            for durability in apply_after {
                self.shared.node.set_durability(durability);
            }
            Ok::<_, ErrorReply>(())
        })?;

        // A new password revokes tokens, possibly that of this request, which then closes only after its reply.
        self.client.postpone_acl_disconnect();
        self.shared.end_revoked_logins();
        self.closing |= self.client.take_acl_disconnect();

        if had_password && self.shared.settings().requirepass.is_none() {
            tracing::warn!(
                event = "password_off",
                "clients need no password: CONFIG SET has cleared `requirepass`"
            );
        }

        for (entry, _) in &changes {
            self.note_setting(entry.name, (entry.get)(&self.shared));
        }
        Ok(Reply::Ok)
    }
}

const EVENTS: &str = "notify-keyspace-events";
const PASSWORD: &str = "requirepass";

fn is_events(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(EVENTS.as_bytes())
}

fn is_password(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(PASSWORD.as_bytes())
}

/// Returns whether a command may block because it changes a setting that all nodes may share or that names
/// files.
pub(crate) fn is_blocking_config_set(command: SessionCommand, args: Args<'_>) -> bool {
    let may_block = |name: &&[u8]| {
        is_events(name) || is_password(name) || files::is_file(name) || maxmemory::find(name).is_some()
    };
    command == SessionCommand::ConfigSet && args.from(2).iter().step_by(2).any(may_block)
}

fn failed(name: &str, reason: &str) -> ErrorReply {
    ErrorReply::new(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
}
