//! The settings for backups to object storage.

use super::Setting;
use super::parse::{duration, optional, path, show_yes_no, shown, yes_no};
use jiff::Timestamp;
use kvorum_node::backup::OnDamage;
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

const PERIOD_SECONDS_MAX: usize = 36_500 * 86_400;

/// Leaves room for the names of objects within the 1,024 bytes that S3 allows for a key.
const PREFIX_BYTES_MAX: usize = 900;

/// The schedule of backups, and the way to their storage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BackupSettings {
    pub(crate) to: Option<BucketUrl>,
    pub(crate) every: Duration,
    pub(crate) keep: Option<Duration>,
    /// The time within which every stored object is read back.
    pub(crate) verify_every: Option<Duration>,
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) credentials_file: Option<PathBuf>,
    /// Whether the bucket is a part of the host name. `None` leaves that to the endpoint.
    pub(crate) is_virtual_host: Option<bool>,
    pub(crate) uses_role: bool,
    pub(crate) proxy: Option<String>,
    pub(crate) retry_for: Duration,
    /// The public keys to which backups are encrypted, sorted.
    pub(crate) recipients: Vec<String>,
    pub(crate) identity_file: Option<PathBuf>,
    pub(crate) restore_from: Option<PathBuf>,
    pub(crate) restore_to_ms: Option<u64>,
    pub(crate) on_damage: OnDamage,
}

/// A kind of object storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Provider {
    S3,
    Google,
    Azure,
}

impl Provider {
    fn scheme(self) -> &'static str {
        match self {
            Provider::S3 => "s3",
            Provider::Google => "gs",
            Provider::Azure => "az",
        }
    }

    pub(crate) fn of(scheme: &str) -> Option<Provider> {
        [Provider::S3, Provider::Google, Provider::Azure]
            .into_iter()
            .find(|provider| provider.scheme() == scheme)
    }
}

/// A parsed `SCHEME://BUCKET/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketUrl {
    pub(crate) provider: Provider,
    pub(crate) bucket: String,
    /// The start of all keys, which is empty or ends with a slash.
    pub(crate) prefix: String,
}

impl BucketUrl {
    /// Parses a URL. The error describes the expected form.
    pub(crate) fn parse(text: &str) -> Result<BucketUrl, String> {
        let form = || "a URL such as s3://bucket/prefix, without credentials, `..` or `//`".to_owned();
        let (scheme, rest) = text.split_once("://").ok_or_else(form)?;
        let provider = Provider::of(scheme).ok_or_else(form)?;
        let rest = rest.trim_end_matches('/');
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));

        // URL normalization would make these segments address another prefix.
        let is_ambiguous = rest.split('/').any(|segment| matches!(segment, "" | "." | ".."));
        if is_ambiguous
            || !is_plain(bucket)
            || prefix.len() > PREFIX_BYTES_MAX
            || prefix.contains(char::is_control)
        {
            return Err(form());
        }

        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(BucketUrl { provider, bucket: bucket.to_owned(), prefix })
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(
            format!("{}://{}/{}", self.provider.scheme(), self.bucket, self.prefix).trim_end_matches('/'),
        )
    }
}

fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// Parses a period. The unit is required, because `14` read as seconds would delete two weeks of backups. It must
/// be in lower case, because `6M` is more likely to mean months than minutes.
pub(crate) fn period(text: &str) -> Result<Duration, String> {
    let has_unit = text.ends_with(|letter: char| letter.is_ascii_lowercase());
    match duration(text, "s", 1, PERIOD_SECONDS_MAX) {
        Ok(seconds) if has_unit => Ok(Duration::from_secs(seconds as u64)),
        _ => Err("a duration of at least 1s with a unit, such as 30m, 12h or 14d".to_owned()),
    }
}

fn show_period(period: Duration) -> String {
    let seconds = period.as_secs();
    let mut units = [(86_400, "d"), (3_600, "h"), (60, "m")].into_iter();
    let (length, unit) = units.find(|(length, _)| seconds.is_multiple_of(*length)).unwrap_or((1, "s"));
    format!("{}{unit}", seconds / length)
}

/// Parses the URL of a storage service.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    let is_http = |uri: ureq::http::Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    if text.parse().is_ok_and(is_http) && !text.contains(['@', '?', '#']) {
        return Ok(text.to_owned());
    }
    Err("a URL such as https://storage.example.com:9000, without credentials".to_owned())
}

/// Parses the name of a region, which may become part of a host name.
pub(crate) fn region(text: &str) -> Result<String, String> {
    if is_plain(text) { Ok(text.to_owned()) } else { Err("a region such as eu-west-1".to_owned()) }
}

pub(super) const TO: Setting = Setting {
    name: "backup_to",
    value: "URL",
    default: "",
    help: "Target of scheduled backups, as s3://, gs:// or az://BUCKET/PREFIX. Use the same value on all nodes. If unset, no backups are scheduled.",
    set: |settings, text| optional(text, BucketUrl::parse).map(|url| settings.backup.to = url),
    get: |settings| settings.backup.to.as_ref().map(BucketUrl::to_string).unwrap_or_default(),
    quoted: true,
};

pub(super) const EVERY: Setting = Setting {
    name: "backup_every",
    value: "DURATION",
    default: "1h",
    help: "Interval between the backups to `backup_to`. The unit is required.",
    set: |settings, text| period(text).map(|every| settings.backup.every = every),
    get: |settings| show_period(settings.backup.every),
    quoted: true,
};

pub(super) const KEEP: Setting = Setting {
    name: "backup_keep",
    value: "DURATION",
    default: "",
    help: "Age at which the backups in `backup_to` expire, such as 14d. Each scheduled backup deletes the expired ones, but the newest is always kept. If unset, none expires.",
    set: |settings, text| optional(text, period).map(|keep| settings.backup.keep = keep),
    get: |settings| settings.backup.keep.map(show_period).unwrap_or_default(),
    quoted: true,
};

pub(super) const VERIFY_EVERY: Setting = Setting {
    name: "backup_verify_every",
    value: "DURATION|off",
    default: "7d",
    help: "Time over which the backed-up files in a bucket are all read back and verified. Each backup reads its share, and replaces damaged objects\n\
           that it needs.",
    set: |settings, text| {
        let every = (text != "off").then(|| period(text)).transpose();
        settings.backup.verify_every = every.map_err(|form| format!("off or {form}"))?;
        Ok(())
    },
    get: |settings| settings.backup.verify_every.map_or_else(|| "off".to_owned(), show_period),
    quoted: true,
};

pub(super) const ENDPOINT: Setting = Setting {
    name: "s3_endpoint",
    value: "URL",
    default: "",
    help: "URL of the S3-compatible storage. If unset, AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL is used, or else Amazon S3.",
    set: |settings, text| optional(text, endpoint).map(|url| settings.backup.endpoint = url),
    get: |settings| settings.backup.endpoint.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const REGION: Setting = Setting {
    name: "s3_region",
    value: "REGION",
    default: "",
    help: "Region of the S3 bucket. If unset, AWS_REGION or AWS_DEFAULT_REGION is used, or else us-east-1.",
    set: |settings, text| optional(text, region).map(|region| settings.backup.region = region),
    get: |settings| settings.backup.region.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const CREDENTIALS_FILE: Setting = Setting {
    name: "s3_credentials_file",
    value: "FILE",
    default: "",
    help: "File with the keys for the S3 bucket, in the format of ~/.aws/credentials; it is read again for each request. Without it or\n\
           `backup_role`, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN are used.",
    set: |settings, text| optional(text, path).map(|file| settings.backup.credentials_file = file),
    get: |settings| shown(settings.backup.credentials_file.as_ref()),
    quoted: true,
};

pub(super) const ADDRESSING: Setting = Setting {
    name: "s3_addressing",
    value: "auto|path|host",
    default: "auto",
    help: "Whether the name of the bucket is a part of the path or of the host name. With `auto`, it is in the host name if no endpoint is given\n\
           and the name has only lower-case letters, digits and hyphens.",
    set: |settings, text| {
        let choice = [("auto", None), ("path", Some(false)), ("host", Some(true))]
            .into_iter()
            .find(|(word, _)| *word == text);
        let (_, is_virtual_host) = choice.ok_or("auto, path or host")?;
        settings.backup.is_virtual_host = is_virtual_host;
        Ok(())
    },
    get: |settings| {
        settings
            .backup
            .is_virtual_host
            .map_or("auto", |is_host| if is_host { "host" } else { "path" })
            .to_owned()
    },
    quoted: true,
};

pub(super) const ROLE: Setting = Setting {
    name: "backup_role",
    value: "yes|no",
    default: "no",
    help: "Get the credentials for the bucket from the role of the machine or pod, in place of keys. Only then is a metadata service contacted.\n\
           For gs://, default credentials in ~/.config/gcloud take precedence.",
    set: |settings, text| yes_no(text).map(|uses_role| settings.backup.uses_role = uses_role),
    get: |settings| show_yes_no(settings.backup.uses_role),
    quoted: true,
};

pub(super) const PROXY: Setting = Setting {
    name: "backup_proxy",
    value: "URL",
    default: "",
    help: "HTTP proxy for the requests to the bucket, such as http://user:password@proxy:3128. It must allow CONNECT.",
    set: |settings, text| {
        let is_valid = text.is_empty() || text.starts_with("http") && ureq::Proxy::new(text).is_ok();
        settings.backup.proxy = Some(text.to_owned()).filter(|text| !text.is_empty());
        if is_valid { Ok(()) } else { Err("a URL such as http://proxy:3128".to_owned()) }
    },
    get: |settings| settings.backup.proxy.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const RETRY_FOR: Setting = Setting {
    name: "backup_retry_for",
    value: "DURATION",
    default: "4m",
    help: "How long a request to the bucket is repeated after temporary failures, at most 4m. In each backup or restore, the limit is 3s until\n\
           the storage has responded.",
    // All attempts of a request must end before the lock of the prefix can expire.
    set: |settings, text| {
        duration(text, "s", 0, 240)
            .map(|seconds| settings.backup.retry_for = Duration::from_secs(seconds as u64))
    },
    get: |settings| show_period(settings.backup.retry_for),
    quoted: true,
};

/// Returns an encryptor for these public keys, unless one is invalid or age refuses to combine them.
pub(crate) fn encryptor<'k>(keys: impl IntoIterator<Item = &'k String>) -> Option<age::Encryptor> {
    fn parse<R: age::Recipient + std::str::FromStr + 'static>(key: &str) -> Option<Box<dyn age::Recipient>> {
        Some(Box::new(key.parse::<R>().ok()?))
    }
    #[expect(deprecated, reason = "`age-keygen` writes these keys by default")]
    let recipients = keys
        .into_iter()
        .map(|key| parse::<age::x25519::Recipient>(key).or_else(|| parse::<age::pq::Recipient>(key)));
    let recipients = recipients.collect::<Option<Vec<_>>>()?;
    age::Encryptor::with_recipients(recipients.iter().map(|recipient| &**recipient)).ok()
}

pub(super) const RECIPIENTS: Setting = Setting {
    name: "backup_recipients",
    value: "KEY,…",
    default: "",
    help: "Public keys of age (age1…) to which a node encrypts its scheduled backups, and `kvorum backup` the backup that it takes.\n\
           Any one of their private keys can read them. If `kvorum backup` has this setting, it refuses a directory.",
    set: |settings, text| {
        let keys = text.split(',').map(str::trim).filter(|key| !key.is_empty());
        let keys: BTreeSet<String> = keys.map(str::to_ascii_lowercase).collect();
        if !keys.is_empty() && encryptor(&keys).is_none() {
            return Err("a list of public keys, either all age1… or all age1pq1…".into());
        }
        settings.backup.recipients = keys.into_iter().collect();
        Ok(())
    },
    get: |settings| settings.backup.recipients.join(","),
    quoted: true,
};

pub(super) const IDENTITY_FILE: Setting = Setting {
    name: "backup_identity_file",
    value: "FILE",
    default: "",
    help: "File with the private keys of age for restoring or checking encrypted backups. Taking a backup does not need it.",
    set: |settings, text| optional(text, path).map(|file| settings.backup.identity_file = file),
    get: |settings| shown(settings.backup.identity_file.as_ref()),
    quoted: true,
};

pub(super) const RESTORE_FROM: Setting = Setting {
    name: "restore_from",
    value: "DIR",
    default: "",
    help: "Directory or URL of a backup that the node restores if its data directory is empty. With `peers`, only the node whose name sorts first restores it, and the others join that node.\n\
           A node with `join` restores nothing.",
    set: |settings, text| optional(text, path).map(|source| settings.backup.restore_from = source),
    get: |settings| shown(settings.backup.restore_from.as_ref()),
    quoted: true,
};

pub(super) const RESTORE_TO: Setting = Setting {
    name: "restore_to",
    value: "TIME",
    default: "",
    help: "Moment to which a restore turns back the namespaces that have a history, such as 2026-12-20T14:03:10Z.",
    set: |settings, text| {
        settings.backup.restore_to_ms = optional(text, parse_time)?;
        Ok(())
    },
    get: |settings| settings.backup.restore_to_ms.map(show_time).unwrap_or_default(),
    quoted: true,
};

const ON_DAMAGE: [(&str, OnDamage); 3] =
    [("refuse", OnDamage::Refuse), ("omit", OnDamage::Omit), ("salvage", OnDamage::Salvage)];

pub(super) const RESTORE_DAMAGED: Setting = Setting {
    name: "restore_damaged",
    value: "refuse|omit|salvage",
    default: "refuse",
    help: "What a restore does if data files of the requested shards are damaged or missing: it fails, omits the affected replicas of shards, or takes\n\
           what is readable in them, including outdated values. The last two also accept a partial backup, and the checkpoint of one node of a cluster.",
    set: |settings, text| {
        let choice = ON_DAMAGE.into_iter().find(|(word, _)| *word == text);
        let (_, on_damage) = choice.ok_or("refuse, omit or salvage")?;
        settings.backup.on_damage = on_damage;
        Ok(())
    },
    get: |settings| {
        let choice = ON_DAMAGE.into_iter().find(|(_, choice)| *choice == settings.backup.on_damage);
        choice.map(|(word, _)| word.to_owned()).unwrap_or_default()
    },
    quoted: true,
};

/// Parses a time in any of the forms that `ASOF` takes, into Unix milliseconds.
#[expect(clippy::disallowed_methods, reason = "a time of day refers to the user's present date")]
pub(crate) fn parse_time(text: &str) -> Result<u64, String> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    kvorum_node::parse_time(text, now.as_millis() as u64).map_err(|why| why.replace("expected ", ""))
}

/// Formats Unix milliseconds so that `--at` and `restore_to` accept them.
pub(crate) fn show_time(unix_ms: u64) -> String {
    let time = Timestamp::from_millisecond(unix_ms.try_into().unwrap_or(i64::MAX));
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}
