// Preloaded into a node: the first wait for the write-back of a partition's file fails with the error number in
// WRITE_BACK_ERROR. If that is 0, the wait succeeds, but the node can open no more files.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

int sync_file_range(int fd, off64_t offset, off64_t len, unsigned flags) {
    static _Atomic int waits;
    char link[32], path[4096] = {};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    bool is_partition = readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/topics/");
    if (is_partition && flags & SYNC_FILE_RANGE_WAIT_AFTER && waits++ == 0) {
        errno = atoi(getenv("WRITE_BACK_ERROR"));
        if (errno) return -1;
        struct rlimit limit;
        getrlimit(RLIMIT_NOFILE, &limit);
        limit.rlim_cur = 0;
        setrlimit(RLIMIT_NOFILE, &limit);
    }
    typeof(sync_file_range) *next = dlsym(RTLD_NEXT, "sync_file_range");
    return next(fd, offset, len, flags);
}
