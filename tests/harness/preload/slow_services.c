/* A library for LD_PRELOAD that plays a slow disk and a slow name service.
 *
 * SYNC_MS:       each sync, and each write to a file with O_DSYNC, takes this long.
 * SYNC_WHILE:    if set, SYNC_MS applies only while a file with this path exists.
 * LOOKUP_MS:     each look-up of a name takes this long. Every name stands for 127.0.0.1.
 * LOOKUP_BROKEN: while a file with this path exists, look-ups fail. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void take(const char *variable) {
    const char *ms = getenv(variable);
    if (ms != NULL) {
        poll(NULL, 0, atoi(ms));
    }
}

static void take_sync(void) {
    const char *flag = getenv("SYNC_WHILE");
    if (flag == NULL || access(flag, F_OK) == 0) {
        take("SYNC_MS");
    }
}

int fsync(int file) {
    take_sync();
    return (int)syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    take_sync();
    return (int)syscall(SYS_fdatasync, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    if (fcntl(file, F_GETFL) & O_DSYNC) {
        take_sync();
    }
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    typedef int lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);
    const char *broken = getenv("LOOKUP_BROKEN");
    (void)name;
    take("LOOKUP_MS");
    if (broken != NULL && access(broken, F_OK) == 0) {
        return EAI_AGAIN;
    }
    return ((lookup *)dlsym(RTLD_NEXT, "getaddrinfo"))("127.0.0.1", service, hints, found);
}
