/* Gives a Linux process the habits of macOS that have broken this project or could. `run` loads it with LD_PRELOAD. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sys/socket.h>
#include <time.h>

/* Declares `real`, the function of the C library that this file replaces. */
#define REAL(name)                 \
    static __typeof__(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

static int is_closed_in_both_directions(int fd) {
    struct pollfd item = {fd, POLLRDHUP, 0};
    return poll(&item, 1, 0) == 1 && (item.revents & POLLHUP) && (item.revents & POLLRDHUP);
}

/* A closed socket takes no options, even if it has unread bytes. */
int setsockopt(int fd, int level, int name, const void *value, socklen_t length) {
    REAL(setsockopt);
    if (is_closed_in_both_directions(fd)) {
        errno = EINVAL;
        return -1;
    }
    return real(fd, level, name, value, length);
}

/* It cannot be shut down either. */
int shutdown(int fd, int how) {
    REAL(shutdown);
    if (is_closed_in_both_directions(fd)) {
        errno = ENOTCONN;
        return -1;
    }
    return real(fd, how);
}

/* A Unix socket buffers only about 8 KiB. Linux doubles this number, but also counts its own overhead. */
static int with_small_buffer(int fd) {
    int saved_errno = errno;
    int domain = 0;
    int bytes = 8192;
    socklen_t length = sizeof domain;
    if (fd >= 0 && getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &domain, &length) == 0 && domain == AF_UNIX) {
        setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &bytes, sizeof bytes);
    }
    errno = saved_errno;
    return fd;
}

int socket(int domain, int type, int protocol) {
    REAL(socket);
    return with_small_buffer(real(domain, type, protocol));
}

/* An accepted socket inherits O_NONBLOCK from its listener. */
int accept4(int fd, __SOCKADDR_ARG address, socklen_t *length, int flags) {
    REAL(accept4);
    int inherited = fcntl(fd, F_GETFL) & O_NONBLOCK;
    return with_small_buffer(real(fd, address, length, flags | inherited));
}

int accept(int fd, __SOCKADDR_ARG address, socklen_t *length) {
    return accept4(fd, address, length, 0);
}

/* The time of day counts whole microseconds. */
int clock_gettime(clockid_t clock, struct timespec *time) {
    REAL(clock_gettime);
    int result = real(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        time->tv_nsec -= time->tv_nsec % 1000;
    }
    return result;
}
