// Preloaded into a broker, this library delays every fsync by the number of milliseconds in DELAY_FILE.
#include <fcntl.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define STEP_MS 10

static const volatile uint32_t *delay_ms;

__attribute__((constructor)) static void map_delay_file(void) {
  int fd = open(DELAY_FILE, O_RDONLY);
  delay_ms = mmap(0, sizeof *delay_ms, PROT_READ, MAP_SHARED, fd, 0);
  close(fd);
}

// Reads the delay again after each step, so that a hung call returns when the fault ends.
static int sync_after_delay(int call, int fd) {
  for (uint64_t waited_ms = 0; waited_ms < *delay_ms; waited_ms += STEP_MS) usleep(STEP_MS * 1000);
  return syscall(call, fd);
}

int fsync(int fd) { return sync_after_delay(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_after_delay(SYS_fdatasync, fd); }
