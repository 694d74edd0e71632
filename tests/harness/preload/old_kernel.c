/* A library for LD_PRELOAD. It shortens TCP_INFO to the 104 bytes of Linux 3.2, as that kernel does,
 * and reports each call on standard error. */
#define _GNU_SOURCE
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#define TCP_INFO_BYTES 104

int getsockopt(int socket, int level, int name, void *value, socklen_t *length) {
    if (level == IPPROTO_TCP && name == TCP_INFO) {
        if (*length > TCP_INFO_BYTES) {
            *length = TCP_INFO_BYTES;
        }
        fputs("the old kernel was asked for TCP_INFO\n", stderr);
    }
    return (int)syscall(SYS_getsockopt, socket, level, name, value, length);
}
