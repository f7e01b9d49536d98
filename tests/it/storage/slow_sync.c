// Preloaded into a node. While the file named by TESSARIDB_TEST_SYNC exists, each sync takes as many milliseconds as the
// file says, or until it is removed.
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static long delay() {
    long milliseconds = 0;
    FILE *file = fopen(getenv("TESSARIDB_TEST_SYNC"), "r");
    if (file) {
        if (fscanf(file, "%ld", &milliseconds) != 1) {
            milliseconds = 0;
        }
        fclose(file);
    }
    return milliseconds;
}

static int sync_slowly(long call, int descriptor) {
    for (long waited = 0; waited < delay(); waited += 50) {
        usleep(50000);
    }
    return syscall(call, descriptor);
}

int fdatasync(int descriptor) { return sync_slowly(SYS_fdatasync, descriptor); }

int fsync(int descriptor) { return sync_slowly(SYS_fsync, descriptor); }
