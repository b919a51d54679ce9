//! Warns about files of Redis in the data directory, which a user may expect the node to load.

use std::path::Path;

pub(crate) fn warn_of_redis_files(data: &Path) {
    for path in ["dump.rdb", "appendonlydir", "appendonly.aof"].map(|name| data.join(name)) {
        if path.exists() {
            let path = path.display();
            tracing::warn!(
                event = "redis_data_ignored",
                "{path} is not loaded at startup: run `kvorum import {path}` once, then move it away"
            );
        }
    }
}
