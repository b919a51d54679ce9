//! The settings for backups to S3-compatible storage.

use super::Setting;
use super::parse::{duration, optional, path, shown};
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
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) credentials_file: Option<PathBuf>,
}

/// A parsed `s3://BUCKET/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketUrl {
    pub(crate) bucket: String,
    /// The start of all keys, which is empty or ends with a slash.
    pub(crate) prefix: String,
}

impl BucketUrl {
    /// Parses a URL. The error describes the expected form.
    pub(crate) fn parse(text: &str) -> Result<BucketUrl, String> {
        let form = || "a URL such as s3://bucket/prefix, without credentials, `..` or `//`".to_owned();
        let rest = text.strip_prefix("s3://").ok_or_else(form)?.trim_end_matches('/');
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
        Ok(BucketUrl { bucket: bucket.to_owned(), prefix })
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}

fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// Parses a period. The unit is required, because `14` read as seconds would delete two weeks of backups.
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
    is_plain(text).then(|| text.to_owned()).ok_or_else(|| "a region such as eu-west-1".to_owned())
}

pub(super) const TO: Setting = Setting {
    name: "backup_to",
    value: "URL",
    default: "",
    help: "Target of scheduled backups, as s3://BUCKET/PREFIX. Use the same value on all nodes. If unset, no backups are scheduled.",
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
    help: "Age at which the backups in `backup_to` are deleted, such as 14d. The newest is always kept. If unset, nothing is deleted.",
    set: |settings, text| optional(text, period).map(|keep| settings.backup.keep = keep),
    get: |settings| settings.backup.keep.map(show_period).unwrap_or_default(),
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
    help: "Region of the bucket. If unset, AWS_REGION or AWS_DEFAULT_REGION is used, or else us-east-1.",
    set: |settings, text| optional(text, region).map(|region| settings.backup.region = region),
    get: |settings| settings.backup.region.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const CREDENTIALS_FILE: Setting = Setting {
    name: "s3_credentials_file",
    value: "FILE",
    default: "",
    help: "File with the keys for the bucket, in the format of ~/.aws/credentials; it is read again for each backup. If unset,\n\
           AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN are used.",
    set: |settings, text| optional(text, path).map(|file| settings.backup.credentials_file = file),
    get: |settings| shown(settings.backup.credentials_file.as_ref()),
    quoted: true,
};
