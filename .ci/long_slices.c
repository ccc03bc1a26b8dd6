// Runs a compiler in time slices of 100 ms. Programs that take turns every few milliseconds evict each other
// from the processor's caches, which costs a fifth of the time. Linux 6.12 and later honour the length.
#define _GNU_SOURCE
#include <stdint.h>
#include <stdio.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

int main(int count, char **arguments) {
    struct { // the first version of struct sched_attr
        uint32_t size, policy;
        uint64_t flags;
        int32_t nice;
        uint32_t priority;
        uint64_t slice_ns, deadline, period;
    } attributes = {.size = sizeof attributes, .nice = getpriority(PRIO_PROCESS, 0), .slice_ns = 100000000};
    syscall(SYS_sched_setattr, 0, &attributes, 0); // a failure only costs time
    if (count < 2) return 2;
    execvp(arguments[1], arguments + 1);
    perror(arguments[1]);
    return 127;
}
