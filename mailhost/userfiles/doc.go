// Package userfiles reads and modifies a mail user's files directly, for
// operations that doveadm has no command for. It manages the [Marker] that
// records a UID bump (marker.go). It also archives and deletes a mailbox's
// [Storage] (storage.go) and edits a few of Dovecot's per-folder files
// (folder.go).
//
// The user controls these files and could replace any of them with a link, so
// callers must run with only the owner's privileges (see package hook). This
// package doesn't consult the user database; the caller supplies all paths.
package userfiles
