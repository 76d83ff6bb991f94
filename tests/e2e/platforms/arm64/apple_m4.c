/* A preloaded library that reports SVE2 on a processor without SVE, as some kernels do in a VM on Apple's M4. */
#include <sys/auxv.h>

unsigned long __getauxval(unsigned long type);

unsigned long getauxval(unsigned long type) { return __getauxval(type) | (type == AT_HWCAP2 ? HWCAP2_SVE2 : 0); }
