// A library for LD_PRELOAD that adds 2 ms to every fsync while the file SWITCH_FILE exists.
//
// cc -shared -fPIC -O2 -DSWITCH_FILE='"PATH"' -o slow-sync.so slow-sync.c
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(int call, int fd) {
  if (access(SWITCH_FILE, F_OK) == 0) usleep(2000);
  return syscall(call, fd);
}

int fsync(int fd) { return sync_slowly(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_slowly(SYS_fdatasync, fd); }
