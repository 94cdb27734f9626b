// Makes a program send small pieces at once (TCP_NODELAY), although it does not ask for it. Used with LD_PRELOAD. Accepted connections take the
// option from the socket that listens.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

int socket(int domain, int type, int protocol) {
  int (*next)(int, int, int) = dlsym(RTLD_NEXT, "socket");
  int made = next(domain, type, protocol), on = 1;
  // Sockets of other kinds refuse the option, which changes nothing.
  if (made >= 0) setsockopt(made, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
  return made;
}
