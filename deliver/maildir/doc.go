// Package maildir delivers mail directly to local Maildirs, without a mailbox
// server.
//
// A Store manages one copy of a mailbox database, which is a directory with a
// Maildir for each address, such as example.org/alice. Transport adapts Store
// to the deliver.Transport interface. Start reading at Store.Deliver.
//
// Besides the usual tmp, new and cur, each Maildir gets a file recording the
// address that owns it. Several processes can safely deliver concurrently,
// because they take file locks: one in the store's root directory to create a
// mailbox, and one in the Maildir to publish a message in new.
//
// Message filenames include the queue ID under which the message was first
// accepted. If an earlier delivery can't be ruled out, as after a retry or
// failover, the caller sets Message.SkipDuplicate. We then search the mailbox
// for that ID, and store the message only if it's missing.
//
// The package knows nothing about queues or cluster members.
package maildir
