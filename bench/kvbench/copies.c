/* A library that counts the bytes which a program copies with memcpy and memmove. The total is the first eight bytes of
 * the file that COPIED_BYTES names. Copies that the compiler has inlined are not seen. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>

static uint64_t *total;
static void *(*real_memmove)(void *, const void *, size_t);

__attribute__((constructor)) static void start(void) {
  real_memmove = dlsym(RTLD_NEXT, "memmove");
  void *mapped = mmap(NULL, sizeof *total, PROT_READ | PROT_WRITE, MAP_SHARED, open(getenv("COPIED_BYTES"), O_RDWR), 0);
  if (!real_memmove || mapped == MAP_FAILED) abort();
  total = mapped;
}

void *memmove(void *to, const void *from, size_t length) {
  if (total) {
    __atomic_fetch_add(total, length, __ATOMIC_RELAXED);
    return real_memmove(to, from, length);
  }

  /* The constructors of other libraries may run first. */
  volatile char *target = to;
  const char *source = from;
  for (size_t step = 0; step < length; step++) {
    size_t at = to < from ? step : length - 1 - step;
    target[at] = source[at];
  }
  return to;
}

void *memcpy(void *to, const void *from, size_t length) { return memmove(to, from, length); }
