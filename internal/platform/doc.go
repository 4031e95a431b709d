// Package platform wraps the system calls that differ between Linux and macOS.
//
// Servers run on Linux, which is the only platform we test. The macOS versions
// exist for the demo, "mailraft dev" and the administration commands.
package platform
