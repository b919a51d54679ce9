/*
 * Preloaded into each node to delay syncs, offset the wall clock, and record which ranges of the write-ahead
 * log are not synced yet. The state is in a shared file, so the tool can change it while the node runs and
 * read it after the node was killed. shim.py mirrors the layout.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define RANGES 1024

/* A slot is free if its length is 0. Segment numbers and inodes are both reused, so both are recorded. */
struct range {
    int64_t segment, inode, serial, offset, length;
};

struct control {
    int64_t sync_delay_ms, sync_hangs, clock_offset_s, last_serial;
    struct range unsynced[RANGES];
};

static volatile struct control *control;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
/* Held across a write, so that a sync never takes credit for a write that is still in progress. */
static pthread_mutex_t journal_lock = PTHREAD_MUTEX_INITIALIZER;

__attribute__((constructor)) static void attach(void) {
    const char *path = getenv("TORTURE_CONTROL");
    int fd = path ? open(path, O_RDWR) : -1;
    void *mapped = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED) {
        perror("cannot map TORTURE_CONTROL");
        _exit(1);
    }
    close(fd);
    control = mapped;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_clock_gettime ? real_clock_gettime(clock, time) : syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && control && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        time->tv_sec += control->clock_offset_s;
    return result;
}

/* Returns whether fd is a log segment, and if so fills in its number and inode. */
static int identify_segment(int fd, struct range *range) {
    char link[32], path[4096];
    struct stat status;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < 4 || memcmp(path + length - 4, ".wal", 4) != 0 || fstat(fd, &status) != 0)
        return 0;
    path[length] = 0;
    range->segment = atoll(strrchr(path, '/') + 1);
    range->inode = status.st_ino;
    return 1;
}

static int is_zero(const char *bytes, size_t count) {
    return count == 0 || (bytes[0] == 0 && memcmp(bytes, bytes + 1, count - 1) == 0);
}

/* Only a write over zeros can be undone without keeping a copy of the old contents. */
static int overwrites_zeros(int fd, size_t count, off64_t offset) {
    char *old = malloc(count);
    ssize_t length = old ? pread64(fd, old, count, offset) : -1;
    int result = length >= 0 && is_zero(old, length);
    free(old);
    return result;
}

/* If no slot is free the write survives a power loss, which a real disk permits too. */
static void record(struct range range) {
    for (volatile struct range *slot = control->unsynced; slot < control->unsynced + RANGES; slot++) {
        if (slot->length == 0) {
            slot->segment = range.segment;
            slot->inode = range.inode;
            slot->serial = ++control->last_serial;
            slot->offset = range.offset;
            /* Set last, because the process can be killed at any instruction. */
            slot->length = range.length;
            return;
        }
    }
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    struct range range = {.offset = offset, .length = count};
    if (!control || is_zero(bytes, count) || !identify_segment(fd, &range))
        return syscall(SYS_pwrite64, fd, bytes, count, offset);
    pthread_mutex_lock(&journal_lock);
    if (overwrites_zeros(fd, count, offset))
        record(range);
    ssize_t result = syscall(SYS_pwrite64, fd, bytes, count, offset);
    int error = errno;
    pthread_mutex_unlock(&journal_lock);
    errno = error;
    return result;
}

static int sync_file(long call, int fd) {
    struct range file;
    if (!control)
        return syscall(call, fd);
    pthread_mutex_lock(&journal_lock);
    int64_t covered = control->last_serial;
    pthread_mutex_unlock(&journal_lock);

    if (control->sync_delay_ms)
        usleep(control->sync_delay_ms * 1000);
    while (control->sync_hangs)
        usleep(10000);
    int result = syscall(call, fd);
    if (result != 0 || !identify_segment(fd, &file))
        return result;

    pthread_mutex_lock(&journal_lock);
    for (volatile struct range *slot = control->unsynced; slot < control->unsynced + RANGES; slot++)
        if (slot->inode == file.inode && slot->serial <= covered)
            slot->length = 0;
    pthread_mutex_unlock(&journal_lock);
    return 0;
}

int fdatasync(int fd) { return sync_file(SYS_fdatasync, fd); }

int fsync(int fd) { return sync_file(SYS_fsync, fd); }
