// Preloaded into a member: every second one of its first 24 name lookups never returns.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    static _Atomic int lookups;
    int number = lookups++;
    while (number < 24 && number % 2 == 0) pause();
    typeof(getaddrinfo) *next = dlsym(RTLD_NEXT, "getaddrinfo");
    return next(name, service, hints, found);
}
