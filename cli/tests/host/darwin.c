// Imitates one behaviour of Darwin, which a macro chooses. A test loads this library with LD_PRELOAD.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdarg.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

#ifdef TERMINAL_STILL_OPENS
// After a hangup, /dev/tty can be opened, and only its use fails. Stdin must be that terminal.
int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    int file = syscall(SYS_openat, AT_FDCWD, path, flags, va_arg(arguments, int));
    va_end(arguments);

    if (file < 0 && strcmp(path, "/dev/tty") == 0) return fcntl(0, F_DUPFD_CLOEXEC, 3);
    return file;
}
#endif

#ifdef SMALL_PIPES
// A pipe of one page in packet mode is full after one write, and no write has more than 512 bytes.
int pipe2(int files[2], int flags) {
    int result = syscall(SYS_pipe2, files, flags | O_DIRECT);
    if (result == 0) fcntl(files[1], F_SETPIPE_SZ, 1);
    return result;
}

ssize_t write(int file, const void *bytes, size_t length) {
    struct stat status;
    if (length > 512 && fstat(file, &status) == 0 && S_ISFIFO(status.st_mode)) length = 512;
    return syscall(SYS_write, file, bytes, length);
}
#endif

#ifdef FILE_IS_NO_SOCKET
// A connection to a file that is no socket fails with ENOTSOCK. Linux answers ECONNREFUSED.
int connect(int file, const struct sockaddr *address, socklen_t length) {
    struct stat status;
    const char *path = ((const struct sockaddr_un *)address)->sun_path;
    if (address->sa_family == AF_UNIX && stat(path, &status) == 0 && !S_ISSOCK(status.st_mode)) {
        errno = ENOTSOCK;
        return -1;
    }
    return syscall(SYS_connect, file, address, length);
}
#endif

#ifdef GONE_CLIENTS
// Options fail on the socket of a client that has gone. The macro's value is the number of such clients.
static int gone_clients = GONE_CLIENTS;

int getsockopt(int file, int level, int name, void *value, socklen_t *length) {
    if (level == SOL_SOCKET && name == SO_PEERCRED && gone_clients-- > 0) {
        errno = ENOTCONN;
        return -1;
    }
    return syscall(SYS_getsockopt, file, level, name, value, length);
}

int setsockopt(int file, int level, int name, const void *value, socklen_t length) {
    if (level == IPPROTO_TCP && name == TCP_NODELAY && gone_clients-- > 0) {
        errno = EINVAL;
        return -1;
    }
    return syscall(SYS_setsockopt, file, level, name, value, length);
}
#endif
