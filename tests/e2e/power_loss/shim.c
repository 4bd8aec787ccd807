/*
 * An LD_PRELOAD library for the power loss test. It records which data would survive a power loss.
 *
 * Each successful fsync or fdatasync appends one line to the file that POWER_LOSS_LOG names:
 *
 *     F <device> <inode> <birth> <length>             a file, and its length when the sync started
 *     D <device> <inode> <birth>\t<name>\t<name>...   a directory, and its entries when the sync started
 *
 * Files are identified by inode and birth (creation) time, so renames have no effect. The line is written before the
 * sync call returns, so the log covers every write that the server acknowledged after that sync.
 *
 * sync_file_range is not logged, because it flushes neither metadata nor the disk cache. msync and O_SYNC are not
 * logged either; the server does not use them. Data that is not in the log counts as lost, so these omissions can only
 * make the test stricter.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static int log_fd = -1;
static int (*real_fsync)(int);
static int (*real_fdatasync)(int);

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("POWER_LOSS_LOG");
    real_fsync = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    real_fdatasync = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    if (path) log_fd = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (log_fd < 0 || !real_fsync || !real_fdatasync) abort();
}

/*
 * Returns the log line for the current state of fd, or NULL if fd is neither a regular file nor a directory.
 * The caller must free the line.
 */
static char *format_log_line(int fd, size_t *len) {
    struct statx st;
    char *line = NULL;
    FILE *out;
    if (statx(fd, "", AT_EMPTY_PATH, STATX_BASIC_STATS | STATX_BTIME, &st) != 0) abort();
    if (!S_ISREG(st.stx_mode) && !S_ISDIR(st.stx_mode)) return NULL;
    if (!(out = open_memstream(&line, len))) abort();
    fprintf(out, "%c %u:%u %llu %lld.%09u", S_ISDIR(st.stx_mode) ? 'D' : 'F', st.stx_dev_major, st.stx_dev_minor,
            (unsigned long long)st.stx_ino, (long long)st.stx_btime.tv_sec, st.stx_btime.tv_nsec);
    if (S_ISDIR(st.stx_mode)) {
        char path[64];
        struct dirent *entry;
        DIR *dir;
        snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
        if (!(dir = opendir(path))) abort();
        while ((entry = readdir(dir)))
            if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0)
                fprintf(out, "\t%s", entry->d_name);
        closedir(dir);
    } else {
        fprintf(out, " %llu", (unsigned long long)st.stx_size);
    }
    fputc('\n', out);
    if (fclose(out) != 0) abort();
    return line;
}

static int sync_and_log(int (*real)(int), int fd) {
    size_t len = 0;
    char *line = format_log_line(fd, &len);
    int result = real(fd);
    int error = errno;
    if (result == 0 && line && write(log_fd, line, len) != (ssize_t)len) abort();
    free(line);
    errno = error;
    return result;
}

int fsync(int fd) { return sync_and_log(real_fsync, fd); }

int fdatasync(int fd) { return sync_and_log(real_fdatasync, fd); }
