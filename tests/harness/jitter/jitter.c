// Delays threads at random, as an overloaded scheduler would. Loaded with LD_PRELOAD by ./run.
//
// Only executables under $JITTER_ROOT are affected, so databases and browsers run at full speed.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define MS 1000000LL
// On average, one call in ONE_IN is delayed, by up to MAX_DELAY.
#define ONE_IN 20
#define MAX_DELAY (300 * MS)
// After a delay, a thread runs undisturbed for this multiple of the delay.
#define RECOVERY 2

// Calls the definition that this library shadows.
#define NEXT(name, ...) \
    ({ \
        static __typeof__(&name) next; \
        if (!next) next = dlsym(RTLD_NEXT, #name); \
        next(__VA_ARGS__); \
    })

static int enabled;
static __thread uint64_t state;
static __thread int64_t undisturbed_until;

__attribute__((constructor)) static void init(void) {
    char exe[PATH_MAX] = {0};
    const char *root = getenv("JITTER_ROOT");
    enabled = root && readlink("/proc/self/exe", exe, sizeof exe - 1) > 0 && !strncmp(exe, root, strlen(root));
}

static int64_t now(void) {
    struct timespec time;
    NEXT(clock_gettime, CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000 * MS + time.tv_nsec;
}

// xorshift64*, seeded per thread.
static uint64_t next_random(void) {
    if (!state) state = now() | 1;
    state ^= state >> 12;
    state ^= state << 25;
    state ^= state >> 27;
    return state * 0x2545F4914F6CDD1DULL >> 16;
}

static void maybe_delay(void) {
    if (!enabled || next_random() % ONE_IN || now() < undisturbed_until) return;

    // Short delays reorder threads; long ones let timers fire in between.
    int64_t delay = next_random() % (MAX_DELAY >> 2 * (next_random() % 4));
    int saved_errno = errno;
    nanosleep(&(struct timespec){.tv_nsec = delay}, NULL);
    errno = saved_errno;
    undisturbed_until = now() + RECOVERY * delay;
}

#define DELAYED(result, name, parameters, ...) \
    result name parameters { \
        maybe_delay(); \
        return NEXT(name, __VA_ARGS__); \
    }

DELAYED(int, clock_gettime, (clockid_t clock, struct timespec *time), clock, time)
DELAYED(ssize_t, read, (int fd, void *data, size_t size), fd, data, size)
DELAYED(ssize_t, write, (int fd, const void *data, size_t size), fd, data, size)
DELAYED(ssize_t, writev, (int fd, const struct iovec *parts, int count), fd, parts, count)
DELAYED(ssize_t, recv, (int fd, void *data, size_t size, int flags), fd, data, size, flags)
DELAYED(ssize_t, send, (int fd, const void *data, size_t size, int flags), fd, data, size, flags)
DELAYED(int, fsync, (int fd), fd)
DELAYED(int, fdatasync, (int fd), fd)
