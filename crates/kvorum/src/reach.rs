//! The connection settings of subcommands: the node's address, credentials and TLS.

use crate::address::split;
use crate::settings::Settings;
use crate::settings::client::Verification;
use crate::unverified::AnyServer;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_node::certificates::crypto_provider;
use kvorum_node::certificates::{pair_with_key, read_certificates, read_key, read_pem, with_advice};
use kvorum_server::{Credentials, Login};
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

/// Returns whether to connect with TLS. The scheme of the address decides; without one, TLS is used if the
/// settings have an option for it.
pub(crate) fn is_secured(address: &str, settings: &Settings) -> bool {
    let has_tls_option = settings.tls_authority.is_some()
        || settings.tls_certificate.is_some()
        || settings.tls_verification.server_name.is_some()
        || settings.tls_verification.is_skipped;
    let (scheme_implies_tls, _) = split(address);
    scheme_implies_tls.unwrap_or(has_tls_option)
}

/// The `Authorization` header for the settings' user and password.
pub(crate) fn authorization(settings: &Settings) -> Option<String> {
    match (&settings.user, &settings.requirepass) {
        (None, None) => None,
        (None, Some(secret)) => Some(format!("Bearer {secret}")),
        (Some(user), secret) => {
            let pair = format!("{user}:{}", secret.as_deref().unwrap_or_default());
            Some(format!("Basic {}", STANDARD.encode(pair)))
        }
    }
}

/// The arguments of `AUTH` for the settings' user and password.
pub(crate) fn login(settings: &Settings) -> Option<Vec<String>> {
    let secret = settings.requirepass.clone();
    match &settings.user {
        None => secret.map(|secret| vec![secret]),
        Some(user) => Some(vec![user.clone(), secret.unwrap_or_default()]),
    }
}

/// Returns a function that builds this node's login for each connection to a source or standby in another cluster. With
/// TLS, the node always verifies the other side, against `standby_tls_authority` if that is set, and presents its own
/// certificate if it is asked for one.
pub(crate) fn standby_credentials(settings: &Settings) -> Credentials {
    let settings = Settings {
        tls_authority: settings.standby.tls_authority.clone(),
        tls_verification: Verification::default(),
        ..settings.clone()
    };

    Credentials(Arc::new(move |uses_tls| {
        // Each connection is checked, because a link may be older than the setting.
        if !uses_tls && settings.standby.tls_authority.is_some() {
            return Err("standby_tls_authority is set, so the URL must begin with rediss://".to_owned());
        }

        let tls = if uses_tls { Some(ClientCertificates::of(&settings)?.config()?) } else { None };
        Ok(Login { user: settings.standby.user.clone(), password: settings.standby.password()?, tls })
    }))
}

/// The certificates of a client.
pub(crate) struct ClientCertificates {
    /// The authorities that a node's certificate must come from.
    authorities: Vec<CertificateDer<'static>>,
    accepts_any_server: bool,
    /// The client certificate, for nodes that request one.
    identity: Option<ClientIdentity>,
}

/// A client's certificate and key.
struct ClientIdentity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    key_pem: Vec<u8>,
}

impl ClientCertificates {
    /// Reads the files that the settings name. If they name no authority, the system's root certificates are
    /// used.
    pub(crate) fn of(settings: &Settings) -> Result<ClientCertificates, String> {
        if settings.tls_verification.is_skipped {
            return ClientCertificates::trusting(Vec::new(), settings);
        }

        let authorities = match &settings.tls_authority {
            Some(file) => read_certificates(file)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        if authorities.is_empty() {
            return Err("this system has no trusted CA certificates: pass --tls-authority FILE".to_owned());
        }
        ClientCertificates::trusting(authorities, settings)
    }

    /// Combines the trusted `authorities` with the client certificate and key that the settings name, if any.
    fn trusting(
        authorities: Vec<CertificateDer<'static>>,
        settings: &Settings,
    ) -> Result<ClientCertificates, String> {
        let identity = match (&settings.tls_certificate, &settings.tls_key) {
            (Some(certificate), Some(file)) => {
                let chain = read_certificates(certificate)?;
                let key = read_key(file)?;
                let key_pem = read_pem(file, "a private key")?;
                Some(ClientIdentity { chain, key, key_pem })
            }
            (None, None) => None,
            _ => return Err("a client certificate needs both --tls-certificate and --tls-key".to_owned()),
        };

        Ok(ClientCertificates {
            authorities,
            accepts_any_server: settings.tls_verification.is_skipped,
            identity,
        })
    }

    /// Returns the TLS configuration for the HTTP client.
    pub(crate) fn for_http(&self) -> Result<TlsConfig, String> {
        let authorities = self.authorities.iter().map(|der| Certificate::from_der(der).to_owned());
        let identity = self.identity.as_ref().map(|ClientIdentity { chain, key, key_pem }| {
            // The HTTP client panics if rustls rejects the pair.
            CertifiedKey::from_der(chain.clone(), key.clone_key(), &crypto_provider())
                .map_err(|error| unusable(&error))?;
            let chain: Vec<_> = chain.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
            let key = PrivateKey::from_pem(key_pem).map_err(|error| error.to_string())?;
            Ok::<_, String>(ClientCert::new_with_certs(&chain, key))
        });

        Ok(TlsConfig::builder()
            .root_certs(RootCerts::from(authorities))
            .disable_verification(self.accepts_any_server)
            .client_cert(identity.transpose()?)
            .unversioned_rustls_crypto_provider(Arc::new(crypto_provider()))
            .build())
    }

    /// Returns the `rustls` configuration for connections that the caller opens itself.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, String> {
        let mut roots = RootCertStore::empty();
        let (_added, _ignored) = roots.add_parsable_certificates(self.authorities.iter().cloned());

        let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let mut config = match &self.identity {
            None => config.with_no_client_auth(),
            Some(ClientIdentity { chain, key, .. }) => {
                config.with_client_cert_resolver(pair_with_key(chain, key).map_err(|error| unusable(&error))?)
            }
        };

        if self.accepts_any_server {
            config.dangerous().set_certificate_verifier(Arc::new(AnyServer));
        }
        Ok(Arc::new(config))
    }
}

fn unusable(error: &dyn std::fmt::Display) -> String {
    format!("the client certificate cannot be used: {}", with_advice(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_or_a_certificate_turns_tls_on() {
        let mut settings = Settings::defaults();
        assert!(!is_secured("n1:1", &settings) && is_secured("https://n1:1", &settings));
        settings.tls_authority = Some("authority.pem".into());
        assert!(is_secured("n1:1", &settings) && !is_secured("http://n1:1", &settings));
    }

    #[test]
    fn users_log_in_over_both_protocols() {
        let mut settings = Settings::defaults();
        assert_eq!((authorization(&settings), login(&settings)), (None, None));
        settings.requirepass = Some("secret".to_owned());
        assert_eq!(authorization(&settings).as_deref(), Some("Bearer secret"));
        assert_eq!(login(&settings), Some(vec!["secret".to_owned()]));
        settings.user = Some("default".to_owned());
        assert_eq!(authorization(&settings).as_deref(), Some("Basic ZGVmYXVsdDpzZWNyZXQ="));
        assert_eq!(login(&settings), Some(vec!["default".to_owned(), "secret".to_owned()]));
    }
}
