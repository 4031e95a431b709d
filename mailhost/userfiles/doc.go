// Package userfiles reads and changes the files of one mail user that doveadm has no command for: our marker in the home directory,
// the archives of a mailbox, and a few files of a Maildir.
//
// The user controls these files, and can replace each by a link. So the caller must have only the rights of their owner: see package
// hook. The package knows no user database, and gets all paths from its caller.
package userfiles
