//! The settings that every test starts from.

use kvorum_engine::{KeySections, PurgeKeys, Settings};

/// The server's key prefixes for purge markers (range deletions that only compaction applies), enabled for
/// trees of any name.
pub(crate) const PURGE: PurgeKeys = PurgeKeys { marker: 0x22, covered: 0x20, trees: "" };

/// Returns the defaults with the features that the server turns on. A bug that needs one of them is invisible
/// with `Settings::default()`.
pub(crate) fn server_settings() -> Settings {
    let mut settings = Settings::default();
    settings.purge = Some(PURGE);
    settings.sections = Some(KeySections { first: 0x20, bytes: 12 });
    settings.past_keys = Some(0x60);
    settings.counter_keys = Some([0x60, 1]);
    settings
}
