// Preloaded into a broker under Valgrind, which unmaps the vDSO but does not hide its address from PR_GET_AUXV.
// rustix would crash when it reads that address. With an empty page there, it uses system calls instead.
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/prctl.h>

#ifndef PR_GET_AUXV
#define PR_GET_AUXV 0x41555856
#endif

__attribute__((constructor)) static void map_empty_vdso(void) {
  unsigned long entries[128] = {0};
  if (getauxval(AT_SYSINFO_EHDR) || prctl(PR_GET_AUXV, entries, sizeof entries, 0L, 0L) < 0) return;
  for (unsigned long *entry = entries; entry[0] != AT_NULL; entry += 2) {
    if (entry[0] == AT_SYSINFO_EHDR) mmap((void *)entry[1], 1, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0);
  }
}
