// Package powercut tests that mailraft doesn't lose mail in a power failure. It
// runs a cluster of real processes on real file systems and repeatedly cuts
// power to its members under load. Each member has a simulated disk with a
// volatile write cache, so any subset of its unflushed writes may be lost.
// Every message that was acknowledged with a 250 reply must still be delivered.
//
// Start with [Run]. The storage stack has three layers: an in-memory disk
// (disk.go) is exposed as an image file through FUSE (fuse.go), which is then
// formatted and loop-mounted (volume.go).
//
// Unit tests in other packages inject the same faults through a file system
// interface. They're faster, but don't cover code that uses package os
// directly, or the behavior of real file systems.
package powercut
