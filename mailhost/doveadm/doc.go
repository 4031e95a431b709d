// Package doveadm runs Dovecot's administration commands on the local host.
//
// A [Server] runs a [Command] and returns an [Outcome]. Start reading at
// [Server.Run]. This package doesn't interpret the commands: package mailbox
// builds and parses them, and package remote runs them on the other server. A
// command runs in one of two ways:
//
//   - By default, we start the doveadm program, which prints its errors.
//   - A command marked IsFrequent can use a pooled connection to Dovecot's
//     doveadm server instead. That's much cheaper, but the command can't be
//     interrupted, may be repeated, and writes its errors to Dovecot's log. If
//     we can't connect, we fall back to the program.
//
// Either way, a command that logs an error has failed, even if its exit code is
// 0. The exception is [Command.SkipsNonFolders].
//
// A [Surveyor] cheaply detects changed mailboxes and missing disks without
// involving Dovecot. Given a mailbox's [Location], it computes a [Fingerprint]
// from the metadata of a few files. It also records the mount points that hold
// mail in [DisksFile], so that the watchdog can report one that goes missing.
package doveadm
