/* A library for LD_PRELOAD that sleeps for SYNC_DELAY_MS milliseconds before each call that waits for the disk. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static struct timespec delay;

/* This runs before main, because a program may overwrite its environment, as with a new process title. */
__attribute__((constructor)) static void read_delay(void) {
    const char *text = getenv("SYNC_DELAY_MS");
    long milliseconds = text ? atol(text) : 0;
    delay.tv_sec = milliseconds / 1000;
    delay.tv_nsec = milliseconds % 1000 * 1000000;
}

static void sleep_for_delay(void) {
    struct timespec left = delay;
    while (clock_nanosleep(CLOCK_MONOTONIC, 0, &left, &left) == EINTR) {
    }
}

/* O_SYNC includes the bit of O_DSYNC. */
static int is_synchronous(int file) {
    int flags = fcntl(file, F_GETFL);
    return flags != -1 && (flags & O_DSYNC);
}

/* Defines `name`, which sleeps if `condition` holds, and then calls the C library's function of that name. */
#define DELAYED(result, name, parameters, arguments, condition) \
    result name parameters {                                    \
        static result(*original) parameters;                    \
        if (!original) original = dlsym(RTLD_NEXT, #name);      \
        if (condition) sleep_for_delay();                       \
        return original arguments;                              \
    }

DELAYED(int, fsync, (int file), (file), 1)
DELAYED(int, fdatasync, (int file), (file), 1)
DELAYED(int, msync, (void *start, size_t size, int flags), (start, size, flags), flags & MS_SYNC)
DELAYED(ssize_t, write, (int file, const void *data, size_t size), (file, data, size), is_synchronous(file))
DELAYED(ssize_t, writev, (int file, const struct iovec *parts, int count), (file, parts, count), is_synchronous(file))
DELAYED(ssize_t, pwrite, (int file, const void *data, size_t size, off_t offset),
        (file, data, size, offset), is_synchronous(file))
DELAYED(ssize_t, pwrite64, (int file, const void *data, size_t size, off64_t offset),
        (file, data, size, offset), is_synchronous(file))
DELAYED(ssize_t, pwritev, (int file, const struct iovec *parts, int count, off_t offset),
        (file, parts, count, offset), is_synchronous(file))
DELAYED(ssize_t, pwritev64, (int file, const struct iovec *parts, int count, off64_t offset),
        (file, parts, count, offset), is_synchronous(file))
DELAYED(ssize_t, pwritev64v2, (int file, const struct iovec *parts, int count, off64_t offset, int flags),
        (file, parts, count, offset, flags), (flags & (RWF_DSYNC | RWF_SYNC)) || is_synchronous(file))
