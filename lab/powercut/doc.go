// Package powercut runs a boundary of real processes on real file systems, and cuts the
// power of its members under load. Each member has its own disk with a volatile write cache.
// When the power fails, any part of the data that was not flushed can be missing. Afterwards
// every message that was acknowledged with 250 must be delivered.
//
// Tests of single packages cause the same faults through a file system interface. They are
// faster, but they do not reach code that uses package os, nor the rules of real file systems.
package powercut
