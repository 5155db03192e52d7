// Replaces the system clock in a process that simulates a seed: each read advances it by one microsecond.
// Some libraries read this clock instead of tokio's simulated time (h2 expires reset streams after a second,
// and hyper sets the Date header). With the real clock, machine load would change the schedule of a seed.

#define _GNU_SOURCE
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int is_simulating;
static _Atomic long clock_reads;

// glibc passes constructors the same arguments as `main`.
__attribute__((constructor)) static void detect_simulation(int argc, char **argv) {
  for (int i = 1; i < argc; i++) {
    is_simulating |= strncmp(argv[i], "--one", 5) == 0 || strncmp(argv[i], "--replay", 8) == 0;
  }
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  if (!is_simulating || (clock != CLOCK_REALTIME && clock != CLOCK_MONOTONIC)) {
    return (int)syscall(SYS_clock_gettime, clock, now);
  }
  long micros = ++clock_reads;
  // Start several days after boot, because callers subtract durations from the clock.
  now->tv_sec = 1000000 + micros / 1000000;
  now->tv_nsec = micros % 1000000 * 1000;
  return 0;
}
