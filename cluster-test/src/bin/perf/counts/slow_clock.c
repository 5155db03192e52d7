// Preloaded into a broker, this library slows down its clocks and timeouts by SLOWDOWN. It starts once START_FILE
// holds a time of the monotonic clock, in nanoseconds, so that all brokers agree on the time.
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

#define SECOND 1000000000
#define REAL(name) ({ static int (*real)(); real ?: (real = dlsym(RTLD_NEXT, name)); })

static const volatile int64_t unmapped, *start = &unmapped;

__attribute__((constructor)) static void map_start_file(void) {
  start = mmap(0, sizeof *start, PROT_READ, MAP_SHARED, open(START_FILE, O_RDONLY), 0);
}

static int64_t nanoseconds(const struct timespec *time) { return time->tv_sec * SECOND + time->tv_nsec; }
static struct timespec timespec(int64_t time) { return (struct timespec){time / SECOND, time % SECOND}; }
static int64_t stretch(int64_t duration) { return *start ? duration * SLOWDOWN : duration; }

int clock_gettime(clockid_t clock, struct timespec *time) {
  struct timespec now;
  int result = REAL("clock_gettime")(clock, time);
  if (!*start) return result;
  if (clock == CLOCK_MONOTONIC) now = *time;
  else REAL("clock_gettime")(CLOCK_MONOTONIC, &now);
  int64_t elapsed = nanoseconds(&now) - *start;
  if (elapsed > 0) *time = timespec(nanoseconds(time) - elapsed + elapsed / SLOWDOWN);
  return result;
}

int epoll_wait(int fd, void *events, int count, int milliseconds) {
  return REAL("epoll_wait")(fd, events, count, milliseconds > 0 ? stretch(milliseconds) : milliseconds);
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *duration, struct timespec *remaining) {
  struct timespec longer = timespec(stretch(nanoseconds(duration)));
  return REAL("clock_nanosleep")(clock, flags, &longer, remaining);
}

// Rust's condition variables wait for a futex until a deadline.
long syscall(long number, long a, long operation, long c, struct timespec *deadline, long e, long f) {
  static long (*real)();
  struct timespec later;
  if (number == SYS_futex && (operation & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && deadline) {
    later = timespec(*start + stretch(nanoseconds(deadline) - *start));
    deadline = &later;
  }
  return (real ?: (real = dlsym(RTLD_NEXT, "syscall")))(number, a, operation, c, deadline, e, f);
}
