/* Linked into the static binary only.
 *
 * A static glibc still loads the plugins that /etc/nsswitch.conf names. They are built for the machine's glibc, and may
 * crash another version. This restricts lookups to the two services that are built in. */
#include <nss.h>

/* These services are built in since 2.34, and packed relocations work since 2.36. */
#if !__GLIBC_PREREQ(2, 36)
#error "the static binary needs glibc 2.36 or newer to build"
#endif

__attribute__((constructor)) static void use_built_in_name_services(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
