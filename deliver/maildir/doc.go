// Package maildir delivers mail directly to local Maildirs, without a mailbox
// server.
//
// A Store manages one copy of a mailbox database, which is a directory with a
// Maildir for each address, such as example.org/alice. Several processes can
// safely deliver to it concurrently. Transport adapts Store to the
// deliver.Transport interface. Start reading at Store.Deliver.
//
// Besides the usual tmp, new and cur, each Maildir gets a lock file and a file
// recording the address that owns it. Message filenames include the queue ID,
// so a resubmitted message is stored only if it's missing.
//
// The package knows nothing about queues or cluster members.
package maildir
