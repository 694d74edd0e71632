/* A library for LD_PRELOAD. While the file EVENT_LOOP_HANGS_FILE exists, the event loop hangs, and
 * all other threads run. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int timeout_ms) {
    const char *file = getenv("EVENT_LOOP_HANGS_FILE");
    if (file && gettid() == getpid() && access(file, F_OK) == 0) {
        fputs("the event loop hangs\n", stderr);
        while (access(file, F_OK) == 0) {
            usleep(10000);
        }
    }
    return epoll_pwait(epoll, events, events_max, timeout_ms, NULL);
}
