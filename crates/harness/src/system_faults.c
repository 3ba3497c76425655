// Injects the faults that the variable SYSTEM_FAULTS lists. `system_faults.rs` describes them.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

// Returns the function that the C library has under this name.
#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

#define LENGTH(array) (sizeof(array) / sizeof(*array))

// A positive fault is an errno.
enum { NO_FAULT = 0, SHORT = -1, FLIP = -2, DELAY = -3, BACK = -4, PUBLIC = -5 };

static const struct {
    const char *name;
    int fault;
} NAMES[] = {
    {"short", SHORT},
    {"flip", FLIP},
    {"delay", DELAY},
    {"back", BACK},
    {"public", PUBLIC},
    {"EAFNOSUPPORT", EAFNOSUPPORT},
    {"EINTR", EINTR},
    {"ECONNABORTED", ECONNABORTED},
    {"ECONNREFUSED", ECONNREFUSED},
    {"ECONNRESET", ECONNRESET},
    {"EHOSTUNREACH", EHOSTUNREACH},
    {"EMFILE", EMFILE},
    {"ENETUNREACH", ENETUNREACH},
    {"ENOLCK", ENOLCK},
    {"EPIPE", EPIPE},
    {"ETIMEDOUT", ETIMEDOUT},
};

static struct rule {
    char call[16];
    char name[16];
    int fault;
    double percent;
    atomic_int injected;
} rules[32];

static size_t rule_count;

static int fault_named(const char *name) {
    for (size_t i = 0; i < LENGTH(NAMES); i++) {
        if (strcmp(NAMES[i].name, name) == 0) return NAMES[i].fault;
    }
    fprintf(stderr, "unknown fault: %s\n", name);
    abort();
}

__attribute__((constructor)) static void read_rules(void) {
    char *list = strdup(getenv("SYSTEM_FAULTS"));
    for (char *text = strtok(list, " "); text; text = strtok(NULL, " ")) {
        if (rule_count == LENGTH(rules)) abort();
        struct rule *rule = &rules[rule_count++];
        if (sscanf(text, "%15[^:]:%15[^:]:%lf", rule->call, rule->name, &rule->percent) != 3) abort();
        rule->fault = fault_named(rule->name);
    }
    free(list);
}

__attribute__((destructor)) static void report(void) {
    for (size_t i = 0; i < rule_count; i++) {
        struct rule *rule = &rules[i];
        if (rule->injected > 0) fprintf(stderr, "injected %s:%s:%g\n", rule->call, rule->name, rule->percent);
    }
}

static size_t random_below(size_t limit) {
    static _Thread_local unsigned state;
    if (state == 0) {
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        state = now.tv_nsec;
    }
    return rand_r(&state) % limit;
}

// The threads of libzmq block all signals, so nothing interrupts their calls.
static bool receives_signals(void) {
    sigset_t blocked;
    pthread_sigmask(SIG_BLOCK, NULL, &blocked);
    return !sigismember(&blocked, SIGPROF);
}

// Decides on the fault of one call, and sets `errno` if the call must fail.
static int draw(const char *call) {
    for (size_t i = 0; i < rule_count; i++) {
        struct rule *rule = &rules[i];
        if (strcmp(rule->call, call) != 0 || random_below(10000) >= 100 * rule->percent) continue;
        if (rule->fault == EINTR && !receives_signals()) continue;
        rule->injected++;
        if (rule->fault == DELAY) {
            nanosleep(&(struct timespec){.tv_nsec = 2000000}, NULL);
            continue;
        }
        if (rule->fault > 0) errno = rule->fault;
        return rule->fault;
    }
    return NO_FAULT;
}

// Spares Unix sockets, through which the threads of a server wake each other.
static int draw_for_tcp(const char *call, int socket) {
    int domain = AF_UNIX;
    socklen_t size = sizeof domain;
    getsockopt(socket, SOL_SOCKET, SO_DOMAIN, &domain, &size);
    return domain == AF_UNIX ? NO_FAULT : draw(call);
}

// Small lengths are as likely as large ones, so that headers are split too.
static size_t shorten(size_t size) {
    size_t most = (size_t)1 << random_below(20);
    return size == 0 ? 0 : 1 + random_below(size < most ? size : most);
}

// How each descriptor was last registered with epoll.
static struct registration {
    int epoll;
    struct epoll_event event;
} registrations[4096];

int epoll_ctl(int epoll, int operation, int file, struct epoll_event *event) {
    if (operation != EPOLL_CTL_DEL && (size_t)file < LENGTH(registrations)) {
        registrations[file] = (struct registration){epoll, *event};
    }
    return REAL(epoll_ctl)(epoll, operation, file, event);
}

// Linux cuts a read short only if the rest has not arrived yet, so epoll(7) promises another event
// for the rest, even if it is edge-triggered. Renewing the registration causes that event.
static void announce_rest(int socket) {
    if ((size_t)socket >= LENGTH(registrations)) abort();
    struct registration last = registrations[socket];
    if (last.event.events & EPOLLET) REAL(epoll_ctl)(last.epoll, EPOLL_CTL_MOD, socket, &last.event);
}

ssize_t send(int socket, const void *bytes, size_t size, int flags) {
    int fault = draw_for_tcp("send", socket);
    if (fault > 0) return -1;
    if (fault == SHORT) size = shorten(size);
    return REAL(send)(socket, bytes, size, flags);
}

ssize_t recv(int socket, void *bytes, size_t size, int flags) {
    int fault = draw_for_tcp("recv", socket);
    if (fault > 0) return -1;
    if (fault == SHORT) size = shorten(size);
    ssize_t received = REAL(recv)(socket, bytes, size, flags);
    if (fault == SHORT && received > 0) announce_rest(socket);
    if (fault == FLIP && received > 0) ((char *)bytes)[random_below(received)] ^= 1 << random_below(8);
    return received;
}

int connect(int socket, __CONST_SOCKADDR_ARG address, socklen_t size) {
    return draw_for_tcp("connect", socket) > 0 ? -1 : REAL(connect)(socket, address, size);
}

int flock(int file, int operation) {
    return draw("flock") > 0 ? -1 : REAL(flock)(file, operation);
}

int socket(int domain, int type, int protocol) {
    return domain == AF_INET6 && draw("socket") > 0 ? -1 : REAL(socket)(domain, type, protocol);
}

static void make_public(struct sockaddr *address) {
    if (address->sa_family == AF_INET6) {
        inet_pton(AF_INET6, "::ffff:11.0.0.1", &((struct sockaddr_in6 *)address)->sin6_addr);
    } else {
        inet_pton(AF_INET, "11.0.0.1", &((struct sockaddr_in *)address)->sin_addr);
    }
}

int accept4(int socket, __SOCKADDR_ARG address, socklen_t *size, int flags) {
    int fault = draw_for_tcp("accept", socket);
    if (fault > 0) return -1;
    int accepted = REAL(accept4)(socket, address, size, flags);
    // The GNU C library declares the address as a union of pointers, and others as a pointer.
    struct sockaddr *source;
    memcpy(&source, &address, sizeof source);
    if (fault == PUBLIC && accepted >= 0 && source) make_public(source);
    return accepted;
}

int accept(int socket, __SOCKADDR_ARG address, socklen_t *size) {
    return accept4(socket, address, size, 0);
}

ssize_t write(int file, const void *bytes, size_t size) {
    return draw("write") > 0 ? -1 : REAL(write)(file, bytes, size);
}

int poll(struct pollfd *files, nfds_t count, int timeout) {
    return draw("poll") > 0 ? -1 : REAL(poll)(files, count, timeout);
}

int ppoll(struct pollfd *files, nfds_t count, const struct timespec *timeout, const sigset_t *signals) {
    return draw("poll") > 0 ? -1 : REAL(ppoll)(files, count, timeout, signals);
}

int epoll_wait(int epoll, struct epoll_event *events, int count, int timeout) {
    return draw("poll") > 0 ? -1 : REAL(epoll_wait)(epoll, events, count, timeout);
}

int gettimeofday(struct timeval *time, void *zone) {
    static atomic_int hours;
    if (draw("gettimeofday") == BACK) hours++;
    int result = REAL(gettimeofday)(time, zone);
    time->tv_sec -= 3600L * hours;
    return result;
}
