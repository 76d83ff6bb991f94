/* A preloaded library that imitates other file systems for all files below the directory VOLUME.
 *
 * Always: no sparse files, and none longer than MAX_BYTES.
 * With WINDOWS: no O_TMPFILE, and a deleted file can be read and written, but not inspected, truncated or reopened.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define MAX_BYTES (1L << 30)
#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

enum place { ELSEWHERE, NAMED, DELETED };

static int fail(int code) { return errno = code, -1; }

static enum place place_of_link(const char *link) {
    char target[4096] = {0};
    if (strncmp(link, "/proc/", 6) || readlink(link, target, sizeof target - 1) < 0) return ELSEWHERE;
    if (strncmp(target, VOLUME, strlen(VOLUME))) return ELSEWHERE;
    return WINDOWS && strstr(target, " (deleted)") ? DELETED : NAMED;
}

static enum place place_of(int fd) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return place_of_link(link);
}

int ftruncate64(int fd, off64_t size) {
    enum place place = place_of(fd);
    if (place == DELETED) return fail(ENOENT);
    if (place == NAMED && size > MAX_BYTES) return fail(ENOSPC);
    if (NEXT(ftruncate64)(fd, size)) return -1;
    return place == NAMED && size ? fallocate(fd, 0, 0, size) : 0;
}

int ftruncate(int fd, off_t size) { return ftruncate64(fd, size); }

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    if (WINDOWS && (flags & O_TMPFILE) == O_TMPFILE && !strncmp(path, VOLUME, strlen(VOLUME))) return fail(EOPNOTSUPP);
    return place_of_link(path) == DELETED ? fail(ENOENT) : NEXT(open64)(path, flags, mode);
}

int fstat64(int fd, struct stat64 *found) { return place_of(fd) == DELETED ? fail(ENOENT) : NEXT(fstat64)(fd, found); }

/* What programs call that were built for a glibc before 2.33. */
int __fxstat64(int version, int fd, struct stat64 *found) {
    return place_of(fd) == DELETED ? fail(ENOENT) : NEXT(__fxstat64)(version, fd, found);
}
