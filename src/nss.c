// Keeps the static binary from loading the machine's shared libraries.
//
// To look up a host or a user, glibc loads the modules that /etc/nsswitch.conf names, such as
// myhostname or sss. They belong to another glibc than the one in the binary, and can crash it
// (rust-lang/rust#100711). `files` and `dns` are built in, and are what etcdctl and kubectl use.

#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#warning "glibc is older than 2.34, so this binary loads the machine's modules files and dns"
#endif

__attribute__((constructor)) static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
    __nss_configure_lookup("services", "files");
}
