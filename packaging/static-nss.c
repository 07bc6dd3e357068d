// Linked into the static binaries by packaging/build.
//
// Even a static glibc loads the NSS modules that /etc/nsswitch.conf names, such as myhostname and
// mdns4_minimal. If they were built for another version of glibc, the first lookup crashes the
// process. The modules `files` and `dns` are built in, so use only those.

#include <nss.h>

__attribute__((constructor)) static void use_builtin_nss_modules(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
