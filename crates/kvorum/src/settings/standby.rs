//! The settings with which a node reads the sources and standbys in other clusters.

use super::definition::Setting;
use super::parse::{optional, path, shown};
use super::secrets::read_password;
use std::path::PathBuf;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StandbySettings {
    pub(crate) user: Option<String>,
    password_file: Option<PathBuf>,
    pub(crate) tls_authority: Option<PathBuf>,
}

impl StandbySettings {
    pub(crate) fn password(&self) -> Result<Option<String>, String> {
        self.password_file.as_deref().map(read_password).transpose()
    }
}

pub(super) const USER: Setting = Setting {
    name: "standby_user",
    value: "NAME",
    default: "",
    help: "User as which this node logs in to the clusters of its sources and standbys. It needs the rules `~* +@read +select`, and `+standby|users` to copy users.",
    set: |settings, text| optional(text, |name| Ok(name.to_owned())).map(|user| settings.standby.user = user),
    get: |settings| settings.standby.user.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const PASSWORD_FILE: Setting = Setting {
    name: "standby_password_file",
    value: "FILE",
    default: "",
    help: "File with the password of `standby_user`. It is read again for each connection.",
    set: |settings, text| optional(text, path).map(|file| settings.standby.password_file = file),
    get: |settings| shown(settings.standby.password_file.as_ref()),
    quoted: true,
};

pub(super) const TLS_AUTHORITY: Setting = Setting {
    name: "standby_tls_authority",
    value: "FILE",
    default: "",
    help: "CA certificates that are trusted for the rediss:// URLs of sources and standbys. If unset, those of the system are. If set, redis:// is refused.",
    set: |settings, text| optional(text, path).map(|file| settings.standby.tls_authority = file),
    get: |settings| shown(settings.standby.tls_authority.as_ref()),
    quoted: true,
};
