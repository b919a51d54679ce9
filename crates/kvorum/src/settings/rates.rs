//! The rate limits of long operations.

use super::Setting;
use super::parse::{bytes_from, show_bytes};

/// Parses a rate limit: 0 for none, or at least 64 KiB a second. At a lower rate, the other side would mistake the pause
/// after one piece for a failure.
fn limit(text: &str) -> Result<u64, String> {
    bytes_from(text, if bytes_from(text, 0)? == 0 { 0 } else { 64 << 10 })
}

pub(super) const SCRUB: Setting = Setting {
    name: "scrub_rate",
    value: "SIZE",
    default: "8MiB",
    help: "Maximum bytes per second read by the daily scrub, which verifies the checksums of all tables and blob files; 0 disables the scrub.",
    set: |settings, text| bytes_from(text, 0).map(|bytes| settings.rates.scrub = bytes),
    get: |settings| show_bytes(settings.rates.scrub),
    quoted: true,
};

pub(super) const TRANSFER: Setting = Setting {
    name: "transfer_rate",
    value: "SIZE",
    default: "0",
    help: "Maximum bytes per second at which this node sends replicas of strong namespaces to others; 0 means no limit. It does not apply to a replica that its group needs for a majority.",
    set: |settings, text| limit(text).map(|bytes| settings.rates.transfer = bytes),
    get: |settings| show_bytes(settings.rates.transfer),
    quoted: true,
};

pub(super) const BACKUP: Setting = Setting {
    name: "backup_rate",
    value: "SIZE",
    default: "0",
    help: "Maximum bytes per second of a backup through this node, and of the download from a bucket for a restore or check; 0 means no limit.",
    set: |settings, text| limit(text).map(|bytes| settings.rates.backup = bytes),
    get: |settings| show_bytes(settings.rates.backup),
    quoted: true,
};

pub(super) const VERIFY: Setting = Setting {
    name: "verify_rate",
    value: "SIZE",
    default: "0",
    help: "Approximate bytes per second that each replica reads for a `kvorum cluster verify` through this node; 0 means no limit. It applies\n\
           only to namespaces of which this node stores data.",
    set: |settings, text| limit(text).map(|bytes| settings.rates.verify = bytes),
    get: |settings| show_bytes(settings.rates.verify),
    quoted: true,
};
