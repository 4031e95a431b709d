// Package hosts installs the Debian package on fresh machines, and operates them with the commands
// of the documents, as they are printed.
//
// The machines are containers with systemd, their own disks and their own network. The program
// debian-hosts in this directory starts them, and can also be used by hand. The tests have the
// build tag e2e, and need root. Each is a step of CI, such as ".ci/run TestPackage".
package hosts
