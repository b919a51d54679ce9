//! The servers of a transfer. The node's password and certificate are never sent to the source.

use crate::address::split;
use crate::prompt::{Tls, Url};
use crate::reach::is_secured;
use crate::settings::Settings;
use clap::ArgMatches;
use kvorum_node::text_file::{decode, read_at_most};
use kvorum_transfer::{Endpoint, Handshake};
use std::fs::File;
use std::path::{Path, PathBuf};

const PASSWORD_BYTES_MAX: u64 = 64 << 10;

/// Returns the node that the settings name.
pub(crate) fn endpoint(settings: &Settings) -> Result<Endpoint, String> {
    let (_, address) = split(&settings.resp);
    let tls = if is_secured(&settings.resp, settings) { Some(handshake(settings)?) } else { None };
    Ok(Endpoint {
        user: settings.user.clone(),
        password: settings.requirepass.clone(),
        tls,
        ..Endpoint::new(address.to_owned())
    })
}

/// Returns the server that a URL names, and the URL's database.
pub(super) fn source(
    url: &str,
    matches: &ArgMatches,
    settings: &Settings,
) -> Result<(Endpoint, Option<String>), String> {
    let url = Url::parse(url)?;
    let file = |name| matches.get_one::<PathBuf>(name).cloned();
    let address = format!("{}:{}", url.host, url.port);

    // All TLS options come from the `--source-…` flags, so that the node's certificate is never sent to the source.
    let mut source_settings = settings.clone();
    source_settings.tls_authority = file("source-cacert");
    source_settings.tls_certificate = file("source-cert");
    source_settings.tls_key = file("source-key");
    source_settings.tls_verification.server_name = matches.try_get_one("source-sni").ok().flatten().cloned();
    source_settings.tls_verification.is_skipped =
        matches.try_get_one("source-insecure").ok().flatten() == Some(&true);

    let uses_tls = url.is_secured || is_secured(&address, &source_settings);
    let tls = if uses_tls { Some(handshake(&source_settings)?) } else { None };
    let password =
        file("source-password-file").map(|path| read_password(&path)).transpose()?.or(url.password);
    Ok((Endpoint { user: url.user, password, tls, ..Endpoint::new(address) }, url.namespace))
}

/// Returns the sentinels of a source. They share its certificates, but not its password.
pub(super) fn sentinels(source: &Endpoint, matches: &ArgMatches) -> Result<Vec<Endpoint>, String> {
    let password =
        matches.get_one::<PathBuf>("sentinel-password-file").map(|path| read_password(path)).transpose()?;
    let sentinel = |address: &String| {
        if address.contains(['@', '/']) {
            return Err("--sentinels takes HOST:PORT,…; see --sentinel-password-file".to_owned());
        }
        Ok(Endpoint { password: password.clone(), tls: source.tls.clone(), ..Endpoint::new(address.clone()) })
    };
    matches.get_many("sentinels").into_iter().flatten().map(sentinel).collect()
}

fn read_password(path: &Path) -> Result<String, String> {
    let bytes = File::open(path).and_then(|file| read_at_most(file, PASSWORD_BYTES_MAX));
    let bytes = bytes.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let text = decode(&bytes).and_then(|bytes| String::from_utf8(bytes).ok());
    let text = text.ok_or_else(|| format!("{} is not a text file", path.display()))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

fn handshake(settings: &Settings) -> Result<Handshake, String> {
    Ok(Tls::of(settings)?.into_handshake())
}
