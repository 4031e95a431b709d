// Package hosts tests the Debian package and the documentation. Its tests
// install the package on fresh machines and administer them by running the
// documented commands verbatim.
//
// Each machine is a container with systemd and its own disks and network. The
// debian-hosts program in this directory starts the containers, and can also be
// run manually. The tests require root and the e2e build tag. Each one is a
// separate CI step, such as ".ci/run TestPackage".
package hosts
