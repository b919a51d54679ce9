//! Converts the settings for client TLS into the server's configuration.

use crate::settings::Settings;
use kvorum_node::certificates::Certificates;
use kvorum_server::{ClientTls, TlsSettings};
use std::sync::Arc;

/// Loads the certificates for client connections; `None` if TLS is off.
pub(crate) fn for_clients(settings: &Settings) -> Result<Option<Arc<Certificates<ClientTls>>>, String> {
    let (certificate_file, key_file) = match (&settings.tls_certificate, &settings.tls_key) {
        (Some(certificate), Some(key)) => (certificate.clone(), key.clone()),
        (None, None) => return refuse_other_tls_options(settings).map(|()| None),
        _ => return Err("TLS needs both --tls-certificate and --tls-key".to_owned()),
    };

    let authority_file = settings.tls_authority.clone();
    let files = TlsSettings {
        certificate_file,
        key_file,
        is_required: settings.tls_required.unwrap_or(true),
        needs_client_certificate: authority_file.is_some() && settings.tls_clients_required.unwrap_or(true),
        authority_file,
        user_in: settings.tls_user,
    };

    if files.user_in.is_some() && files.authority_file.is_none() {
        return Err("--tls-user needs --tls-authority to verify client certificates".to_owned());
    }
    if settings.tls_clients_required == Some(true) && files.authority_file.is_none() {
        return Err("--tls-clients required needs --tls-authority to verify client certificates".to_owned());
    }
    Certificates::load(&files).map(Some)
}

/// Refuses TLS options without a certificate, which would suggest that connections are encrypted when they
/// are not.
fn refuse_other_tls_options(settings: &Settings) -> Result<(), String> {
    let given = [
        ("--tls", settings.tls_required.is_some()),
        ("--tls-authority", settings.tls_authority.is_some()),
        ("--tls-clients", settings.tls_clients_required.is_some()),
        ("--tls-user", settings.tls_user.is_some()),
    ];
    match given.iter().find(|(_, is_given)| *is_given) {
        Some((flag, _)) => Err(format!("{flag} needs --tls-certificate and --tls-key")),
        None => Ok(()),
    }
}
