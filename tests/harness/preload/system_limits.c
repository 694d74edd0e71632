/* A library for LD_PRELOAD that makes the system refuse things.
 *
 * If THREADS_MAX is set, pthread_create fails after this number of threads. If NO_THREADS_FILE is
 * set, it fails while that file exists. If SANDBOX_ERRNO is set, a seccomp filter returns this
 * error for all TCP options, and for system calls that a node must not depend on. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <netinet/in.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*work)(void *), void *argument) {
    static atomic_int started;
    const char *max = getenv("THREADS_MAX"), *file = getenv("NO_THREADS_FILE");
    if ((max && started++ >= atoi(max)) || (file && access(file, F_OK) == 0)) {
        return EAGAIN;
    }
    __typeof__(pthread_create) *real = dlsym(RTLD_NEXT, "pthread_create");
    return real(thread, attributes, work, argument);
}

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define IF_EQUAL(value, skip_if_true, skip_if_false) \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, skip_if_true, skip_if_false)
#define REFUSE_IF_EQUAL(value) IF_EQUAL(value, 0, 1), BPF_STMT(BPF_RET | BPF_K, refusal)

__attribute__((constructor)) static void enter_sandbox(void) {
    const char *error = getenv("SANDBOX_ERRNO");
    if (!error) {
        return;
    }
    unsigned refusal = SECCOMP_RET_ERRNO | (unsigned)atoi(error);
    struct sock_filter filter[] = {
        LOAD(nr),
        REFUSE_IF_EQUAL(SYS_copy_file_range),
        REFUSE_IF_EQUAL(SYS_fallocate),
        REFUSE_IF_EQUAL(SYS_getrandom),
        REFUSE_IF_EQUAL(SYS_madvise),
        REFUSE_IF_EQUAL(SYS_prctl),
        REFUSE_IF_EQUAL(SYS_sched_getaffinity),
        REFUSE_IF_EQUAL(SYS_statx),
        IF_EQUAL(SYS_setsockopt, 1, 0),
        IF_EQUAL(SYS_getsockopt, 0, 3),
        LOAD(args[1]),
        REFUSE_IF_EQUAL(IPPROTO_TCP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) {
        abort();
    }
}
