// Package platform has the system calls that differ between Linux and macOS. Servers run on Linux, and only Linux is
// tested. The variants for macOS are meant for the demo, "mailraft dev" and the commands of an operator.
package platform
