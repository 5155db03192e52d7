// Makes a file behave like a network volume, by mounting a FUSE file system of one file over it.
// Reads and writes share the allowances, are admitted in arrival order, and then overlap for their latency.
// It prints a line when it is ready, and exits when the file is unmounted and closed.
//
// Usage: limit-image FILE REQUESTS_PER_SECOND BYTES_PER_SECOND LATENCY_SECS
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <math.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define PAGE_BYTES 4096
#define MAX_REQUEST_BYTES (256 << 10)
// One for each request that a loop device can have in flight.
#define THREADS 128
// An idle volume saves up this much of its allowances.
#define BURST_SECS 0.02

static int fuse, image;
static off_t image_bytes;
static double requests_per_second, bytes_per_second, latency_secs;

static void check(int is_ok, const char *action) {
  if (is_ok) return;
  perror(action);
  exit(1);
}

// Charges a request to both allowances, and returns the time at which it completes.
static struct timespec admit(size_t bytes) {
  static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
  static double requests_spent_until, bytes_spent_until;
  struct timespec now;
  pthread_mutex_lock(&mutex);
  clock_gettime(CLOCK_MONOTONIC, &now);
  double start = fmax(now.tv_sec + now.tv_nsec / 1e9, fmax(requests_spent_until, bytes_spent_until) - BURST_SECS);
  requests_spent_until = fmax(requests_spent_until, start) + 1 / requests_per_second;
  bytes_spent_until = fmax(bytes_spent_until, start) + bytes / bytes_per_second;
  pthread_mutex_unlock(&mutex);
  double end = start + latency_secs;
  return (struct timespec){.tv_sec = end, .tv_nsec = (end - floor(end)) * 1e9};
}

static void reply(const struct fuse_in_header *request, int error, void *body, size_t size) {
  struct fuse_out_header header = {.len = sizeof header + size, .error = -error, .unique = request->unique};
  // ENOENT means that the request was aborted.
  check(writev(fuse, (struct iovec[]){{&header, sizeof header}, {body, size}}, 2) >= 0 || errno == ENOENT, "replying");
}

// The image's own latency is part of the volume's, unless it is longer.
static void transfer(const struct fuse_in_header *request, char *data, size_t size, off_t offset) {
  struct timespec end = admit(size);
  int is_read = request->opcode == FUSE_READ;
  ssize_t done = is_read ? pread(image, data, size, offset) : pwrite(image, data, size, offset);
  check(done >= 0, "accessing the image");
  clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL);
  if (is_read) reply(request, 0, data, done);
  else reply(request, 0, &(struct fuse_write_out){.size = done}, sizeof(struct fuse_write_out));
}

static void handle(const struct fuse_in_header *request, char *data) {
  const struct fuse_read_in *reading = (const void *)(request + 1);
  const struct fuse_write_in *writing = (const void *)(request + 1);
  switch (request->opcode) {
    case FUSE_READ: transfer(request, data, reading->size, reading->offset); break;
    case FUSE_WRITE: transfer(request, data, writing->size, writing->offset); break;
    case FUSE_INIT: {
      struct fuse_init_out body = {.major = FUSE_KERNEL_VERSION, .minor = FUSE_KERNEL_MINOR_VERSION,
                                   .flags = FUSE_ASYNC_DIO | FUSE_BIG_WRITES | FUSE_MAX_PAGES,
                                   .max_background = THREADS, .congestion_threshold = THREADS,
                                   .max_write = MAX_REQUEST_BYTES, .max_pages = MAX_REQUEST_BYTES / PAGE_BYTES};
      reply(request, 0, &body, sizeof body);
      break;
    }
    case FUSE_GETATTR: {
      struct fuse_attr_out body = {.attr_valid = INT32_MAX,
                                   .attr = {.ino = FUSE_ROOT_ID, .size = image_bytes, .mode = S_IFREG | 0600, .nlink = 1}};
      reply(request, 0, &body, sizeof body);
      break;
    }
    case FUSE_OPEN:
      reply(request, 0, &(struct fuse_open_out){.open_flags = FOPEN_DIRECT_IO}, sizeof(struct fuse_open_out));
      break;
    case FUSE_FORGET: case FUSE_BATCH_FORGET: case FUSE_INTERRUPT: break;
    default: reply(request, ENOSYS, NULL, 0);
  }
}

static void *serve(void *unused) {
  // The headers end at a page boundary, so that the data of a write is aligned for direct I/O.
  size_t header_bytes = sizeof(struct fuse_in_header) + sizeof(struct fuse_write_in);
  char *buffer = aligned_alloc(PAGE_BYTES, PAGE_BYTES + MAX_REQUEST_BYTES);
  check(buffer != NULL, "allocating a buffer");
  char *data = buffer + PAGE_BYTES;
  for (;;) {
    if (read(fuse, data - header_bytes, header_bytes + MAX_REQUEST_BYTES) > 0) handle((void *)(data - header_bytes), data);
    else if (errno == ENODEV) exit(0);
    else check(errno == EINTR || errno == ENOENT, "receiving a request");
  }
  return unused;
}

int main(int count, char **arguments) {
  if (count != 5) return 2;
  requests_per_second = atof(arguments[2]), bytes_per_second = atof(arguments[3]), latency_secs = atof(arguments[4]);
  check((image = open(arguments[1], O_RDWR | O_DIRECT)) >= 0, "opening the image");
  image_bytes = lseek(image, 0, SEEK_END);
  check((fuse = open("/dev/fuse", O_RDWR)) >= 0, "opening /dev/fuse");
  char options[128];
  snprintf(options, sizeof options, "fd=%d,rootmode=%o,user_id=0,group_id=0,max_read=%d", fuse, S_IFREG, MAX_REQUEST_BYTES);
  check(mount("limit-image", arguments[1], "fuse", 0, options) == 0, "mounting over the image");
  // If permitted, never wait for the write-back that this process serves, or for the brokers' use of the CPU.
  prctl(PR_SET_IO_FLUSHER, 1, 0, 0, 0);
  setpriority(PRIO_PROCESS, 0, -20);
  pthread_t thread;
  for (int started = 1; started < THREADS; started++) {
    check((errno = pthread_create(&thread, NULL, serve, NULL)) == 0, "starting a thread");
  }
  puts("ready");
  fflush(stdout);
  serve(NULL);
}
