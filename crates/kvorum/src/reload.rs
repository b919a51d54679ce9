//! Handles `SIGHUP` by reloading everything that can change while a node is running.

use crate::serve::{has_terminal, on_signal};
use crate::settings::{Settings, Sources, TABLE};
use kvorum_node::certificates::{Certificates, ValidatedCertificates};
use kvorum_node::{Node, Text};
use kvorum_server::{ClientTls, LiveSettings, ServerSettings, ShutdownHandle, TlsSettings};
use signal_hook::consts::SIGHUP;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// A reload action. It logs its result, and keeps the previous state if the new one is unusable.
pub(crate) type Reload = Box<dyn FnMut() + Send>;

/// How long to wait for a closed terminal to disappear, because its `SIGHUP` arrives first.
const GONE_WITHIN: Duration = Duration::from_secs(1);

/// Runs all reload actions in turn at each `SIGHUP`. The signal stops the server only if the terminal from
/// which the program was started has been closed.
pub(crate) fn on_hangup(mut reloads: Vec<Reload>, running: ShutdownHandle) -> Result<(), String> {
    let had_terminal = has_terminal();
    on_signal("hangup", &[SIGHUP], move |_| {
        for reload in &mut reloads {
            reload();
        }

        if had_terminal && is_terminal_gone() {
            running.shutdown();
        }
    })
}

#[expect(clippy::disallowed_methods, reason = "there is no event for a closed terminal")]
fn is_terminal_gone() -> bool {
    std::thread::sleep(GONE_WITHIN);
    !has_terminal()
}

/// Returns an action that rereads the settings and applies those that changed since they were last read.
/// Other settings keep any value from `CONFIG SET`.
pub(crate) fn settings(
    sources: Sources,
    previous: &Settings,
    server: LiveSettings,
    certificates: Option<Arc<Certificates<ClientTls>>>,
    node: Node,
) -> Reload {
    let mut previous = previous.clone();
    Box::new(move || {
        let new = match Settings::load(&sources) {
            Ok(new) => new,
            Err(error) => {
                tracing::error!(event = "settings_refused", "the settings were not reloaded: {error}");
                return;
            }
        };

        let were_files_replaced = certificates
            .as_deref()
            .is_some_and(|certificates| reload_certificate_files(certificates, &previous, &new));

        let mut needs_restart = Vec::new();
        let changed = TABLE.iter().filter(|setting| (setting.get)(&previous) != (setting.get)(&new));
        for setting in changed {
            let is_certificate_file = matches!(setting.name, "tls_certificate" | "tls_key");
            // These are applied to the node after the loop.
            let is_node_setting = matches!(
                setting.name,
                "durability" | "scrub_rate" | "transfer_rate" | "backup_rate" | "verify_rate"
            );
            let is_applied = is_node_setting
                || (is_certificate_file && were_files_replaced)
                || apply_to_server(&server, setting.name, &new);

            if is_applied {
                tracing::info!(event = "setting_changed", "{} was changed", setting.name);
            } else {
                needs_restart.push(setting.name);
            }
        }

        if previous.requirepass != new.requirepass {
            warn_about_password(&node, &new);
        }
        // This is needed even with the same password, because it also applies the changes in the users file.
        server.reload_credentials(new.requirepass.clone());

        if previous.durability != new.durability {
            node.set_durability(new.durability);
        }
        node.operations().set_rates(new.rates);
        let Ok(()) = server.change(|server| {
            server.description = new.describe();
            Ok::<_, Infallible>(())
        });

        if !needs_restart.is_empty() {
            tracing::warn!(
                event = "restart_needed",
                "these changed settings take effect at the next start: {}",
                needs_restart.join(", ")
            );
        }

        previous = new;
    })
}

/// Returns an action that rereads the certificate files in use for clients.
pub(crate) fn certificates(in_use: Arc<Certificates<ClientTls>>) -> Reload {
    Box::new(move || {
        if in_use.has_refused_replacement() {
            // The settings name other files, which were refused. `look` reloads those in use only if they have changed,
            // because an unconditional reload would log a renewal right after the refusal.
            in_use.look();
        } else {
            in_use.reload();
        }
    })
}

/// Changes the named setting of a running server. Returns `false` if it needs a restart.
fn apply_to_server(server: &LiveSettings, name: &str, new: &Settings) -> bool {
    let mut is_applied = false;
    let Ok(()) = server.change(|server| {
        is_applied = apply_setting(server, name, new);
        Ok::<_, Infallible>(())
    });
    is_applied
}

/// Warns if a changed `requirepass` does not protect the node.
fn warn_about_password(node: &Node, new: &Settings) {
    if new.requirepass.is_none() && !node.users().rows.contains_key(&Text::of(b"default")) {
        tracing::warn!(event = "password_off", "clients need no password: `requirepass` is no longer set");
    }
}

/// Loads the certificate and key for clients together if the name of either file has changed, or if they were
/// unusable at the last attempt. Returns whether they were replaced.
fn reload_certificate_files(
    certificates: &Certificates<ClientTls>,
    previous: &Settings,
    new: &Settings,
) -> bool {
    let (Some(certificate_file), Some(key_file)) = (&new.tls_certificate, &new.tls_key) else {
        // The settings no longer name a replacement, so an earlier refusal is obsolete.
        certificates.set_refused_replacement(None);
        return false;
    };

    let has_same_names =
        (&previous.tls_certificate, &previous.tls_key) == (&new.tls_certificate, &new.tls_key);
    if has_same_names && !certificates.has_refused_replacement() {
        return false;
    }

    let certificate_file = certificate_file.clone();
    let key_file = key_file.clone();
    match ValidatedCertificates::load(TlsSettings { certificate_file, key_file, ..certificates.settings() }) {
        Ok(checked) => {
            certificates.replace(checked);
            true
        }
        Err(why) => {
            tracing::error!(
                event = "certificates_refused",
                "the certificate for clients was not replaced: {why}"
            );
            certificates.set_refused_replacement(Some(why));
            false
        }
    }
}

/// Applies the named setting if it can change while the server is running, and returns whether it can.
fn apply_setting(server: &mut ServerSettings, name: &str, new: &Settings) -> bool {
    match name {
        "requirepass" | "requirepass_file" => server.requirepass.clone_from(&new.requirepass),
        "protected_mode" => server.protected_mode = new.protected_mode,
        "max_clients" => server.max_clients = new.max_clients.min(server.clients_fitting),
        "timeout" => server.timeout_seconds = new.timeout_seconds as u64,
        "console" => server.console = new.console,
        "log" => server.log_level = new.log,
        "http_hosts" => server.http_hosts.clone_from(&new.http_hosts),
        _ => return false,
    }
    true
}
