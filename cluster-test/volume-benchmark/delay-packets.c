// Holds each packet of netfilter queue 0 for half a millisecond.
// It prints a line when it is ready. Unlike netem, this works on kernels without optional queueing disciplines.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <linux/netfilter.h>
#include <linux/netfilter/nfnetlink_queue.h>
#include <linux/netlink.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

// The kernel's timer slack adds 50 µs.
#define DELAY_NS 450000
// The kernel queues at most 1,024 packets, and lets further ones pass.
#define CAPACITY 2048

static int netlink;
static struct {
  int64_t due_ns;
  uint32_t id;
} waiting[CAPACITY];
static uint64_t first, end;

static void check(int is_ok, const char *action) {
  if (is_ok) return;
  perror(action);
  exit(1);
}

static int64_t now_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * INT64_C(1000000000) + now.tv_nsec;
}

struct request {
  struct nlmsghdr header;
  struct nfgenmsg queue;
  char attributes[64];
};

static struct request new_request(int type) {
  return (struct request){.header = {.nlmsg_len = NLMSG_LENGTH(sizeof(struct nfgenmsg)),
                                     .nlmsg_type = NFNL_SUBSYS_QUEUE << 8 | type,
                                     .nlmsg_flags = NLM_F_REQUEST}};
}

static void add_attribute(struct request *request, int type, const void *value, size_t size) {
  struct nlattr attribute = {.nla_len = NLA_HDRLEN + size, .nla_type = type};
  char *position = (char *)request + request->header.nlmsg_len;
  memcpy(position, &attribute, sizeof attribute);
  memcpy(position + NLA_HDRLEN, value, size);
  request->header.nlmsg_len += NLA_ALIGN(attribute.nla_len);
}

static void bind_queue(void) {
  struct nfqnl_msg_config_cmd command = {.command = NFQNL_CFG_CMD_BIND};
  struct nfqnl_msg_config_params parameters = {.copy_mode = NFQNL_COPY_META};
  uint32_t flags = htonl(NFQA_CFG_F_FAIL_OPEN | NFQA_CFG_F_GSO);
  struct request request = new_request(NFQNL_MSG_CONFIG);
  add_attribute(&request, NFQA_CFG_CMD, &command, sizeof command);
  add_attribute(&request, NFQA_CFG_PARAMS, &parameters, sizeof parameters);
  add_attribute(&request, NFQA_CFG_FLAGS, &flags, sizeof flags);
  add_attribute(&request, NFQA_CFG_MASK, &flags, sizeof flags);
  check(send(netlink, &request, request.header.nlmsg_len, 0) >= 0, "binding the packet queue");
}

// Reads the notifications of new packets, and the errors of earlier requests.
static void receive_packets(void) {
  static union {
    struct nlmsghdr header;
    char bytes[4096];
  } message;
  while (end - first < CAPACITY && recv(netlink, &message, sizeof message, MSG_DONTWAIT) > 0) {
    if (message.header.nlmsg_type == NLMSG_ERROR) {
      errno = -((struct nlmsgerr *)NLMSG_DATA(&message.header))->error;
      check(errno == 0, "using the packet queue");
      continue;
    }
    for (size_t at = NLMSG_SPACE(sizeof(struct nfgenmsg)); at < message.header.nlmsg_len;) {
      struct nlattr *attribute = (struct nlattr *)(message.bytes + at);
      if (attribute->nla_type == NFQA_PACKET_HDR) {
        waiting[end % CAPACITY].id = ((struct nfqnl_msg_packet_hdr *)(attribute + 1))->packet_id;
        waiting[end++ % CAPACITY].due_ns = now_ns() + DELAY_NS;
      }
      at += NLA_ALIGN(attribute->nla_len);
    }
  }
}

static void release_due_packets(void) {
  uint64_t before = first;
  for (int64_t now = now_ns(); first < end && waiting[first % CAPACITY].due_ns <= now;) first++;
  if (first == before) return;
  // One verdict releases all packets up to its ID.
  struct nfqnl_msg_verdict_hdr verdict = {.verdict = htonl(NF_ACCEPT), .id = waiting[(first - 1) % CAPACITY].id};
  struct request request = new_request(NFQNL_MSG_VERDICT_BATCH);
  add_attribute(&request, NFQA_VERDICT_HDR, &verdict, sizeof verdict);
  check(send(netlink, &request, request.header.nlmsg_len, 0) >= 0, "releasing packets");
}

int main(void) {
  int buffer_bytes = 8 << 20;
  netlink = socket(AF_NETLINK, SOCK_RAW, NETLINK_NETFILTER);
  check(netlink >= 0, "opening a netlink socket");
  check(setsockopt(netlink, SOL_SOCKET, SO_RCVBUFFORCE, &buffer_bytes, sizeof buffer_bytes) == 0, "sizing its buffer");
  bind_queue();
  receive_packets();
  puts("ready");
  fflush(stdout);
  for (;;) {
    int64_t wait_ns = waiting[first % CAPACITY].due_ns - now_ns();
    struct timespec timeout = {.tv_nsec = wait_ns > 0 ? wait_ns : 0};
    ppoll(&(struct pollfd){.fd = netlink, .events = POLLIN}, 1, first < end ? &timeout : NULL, NULL);
    receive_packets();
    release_due_packets();
  }
}
