//! Divides the process's limit of open files between client connections and the store.

/// The number of SSTables that the store keeps open if the limit of open files allows it.
const TABLES_MAX: u64 = 512;

/// Descriptors for the log, files that are being written, other nodes, a backup, and the connections that
/// are reserved for operators and probes.
const OTHER_FILES: u64 = 128;

/// Descriptors that clients cannot use.
const RESERVED_FILES: u64 = TABLES_MAX + OTHER_FILES;

/// Returns the number of clients that the limit allows, after raising it as far as possible.
pub(crate) fn clients_fitting() -> usize {
    fitting(raise_limit())
}

/// Returns the number of SSTables that the store may keep open, after raising the process's limit of open
/// files as far as possible.
pub(crate) fn open_tables_max() -> usize {
    tables_within(raise_limit())
}

fn raise_limit() -> u64 {
    rlimit::increase_nofile_limit(u64::MAX).unwrap_or_else(|error| {
        tracing::warn!("the limit of open files could not be raised: {error}");
        rlimit::Resource::NOFILE.get().map_or(u64::MAX, |(soft, _)| soft)
    })
}

fn reserved_files(limit: u64) -> u64 {
    RESERVED_FILES.min(limit / 8 * 5)
}

/// Returns the number of SSTables that may stay open under a limit of `limit` file descriptors. Their share
/// shrinks first, because a closed SSTable is simply opened again.
fn tables_within(limit: u64) -> usize {
    let kept = reserved_files(limit);
    usize::try_from(kept.saturating_sub(OTHER_FILES).max(kept / 8).max(1)).unwrap_or(usize::MAX)
}

/// Returns the number of clients that fit under a limit of `limit` file descriptors. The store gets the
/// larger part of a small limit, because without files it cannot accept writes.
fn fitting(limit: u64) -> usize {
    usize::try_from((limit - reserved_files(limit)).max(1)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Regression test: 970 clients used up the usual 1,024 files, and the store could no longer write.
    #[test]
    fn file_descriptors_are_reserved_for_the_store() {
        assert_eq!(fitting(1 << 20), (1 << 20) - 640);
        assert_eq!(fitting(1024), 384);
        assert_eq!(fitting(256), 96);
        assert_eq!(fitting(0), 1);
    }

    #[test]
    fn the_table_cache_shrinks_with_the_limit() {
        assert_eq!([u64::MAX, 1024, 512, 256, 64, 0].map(tables_within), [512, 512, 192, 32, 5, 1]);
    }
}
