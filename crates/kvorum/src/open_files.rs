//! Divides the process's limit of open files between client connections and the store.

/// The number of further SSTables that stay open if `max_clients` leaves room for them. A read of a closed table
/// must open it on a blocking thread, which costs several times as much as the read.
const MORE_TABLES_MAX: usize = 65_536;

/// The number of SSTables that the store keeps open even if that leaves room for fewer clients.
const TABLES_RESERVED: u64 = 512;

/// Descriptors for the log, files that are being written, other nodes, a backup, and the connections that
/// are reserved for operators and probes.
const OTHER_FILES: u64 = 128;

/// Descriptors that clients cannot use.
const RESERVED_FILES: u64 = TABLES_RESERVED + OTHER_FILES;

/// Returns the number of clients that the limit allows, after raising it as far as possible.
pub(crate) fn clients_fitting(max_clients: usize) -> usize {
    let limit = raise_limit();
    fitting(limit) - more_tables(limit, max_clients)
}

/// Returns the number of SSTables that the store may keep open, after raising the process's limit of open
/// files as far as possible.
pub(crate) fn open_tables_max(max_clients: usize) -> usize {
    let limit = raise_limit();
    tables_within(limit) + more_tables(limit, max_clients)
}

/// Returns half of the descriptors that `max_clients` leaves. The other half lets `CONFIG SET` raise that setting.
fn more_tables(limit: u64, max_clients: usize) -> usize {
    (fitting(limit).saturating_sub(max_clients) / 2).min(MORE_TABLES_MAX)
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
    let reserved = reserved_files(limit);
    usize::try_from(reserved.saturating_sub(OTHER_FILES).max(reserved / 8).max(1)).unwrap_or(usize::MAX)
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

    // Regression test: only 512 tables stayed open, so half of the reads in a store of 1,100 had to open a file.
    #[test]
    fn tables_get_descriptors_that_clients_do_not_need() {
        assert_eq!(
            [1024, 10_640, 20_640, u64::MAX].map(|limit| more_tables(limit, 10_000)),
            [0, 0, 5_000, 65_536]
        );
    }

    #[test]
    fn the_table_cache_shrinks_with_the_limit() {
        assert_eq!([u64::MAX, 1024, 512, 256, 64, 0].map(tables_within), [512, 512, 192, 32, 5, 1]);
    }
}
