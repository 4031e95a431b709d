// Package recovery has all ways to get mail back after a disaster:
//
//   - Saver writes a backup, and Restore makes a new boundary from the backup.
//   - Recover continues a boundary with one member after a majority was lost.
//   - Salvage sends the undelivered messages of a data directory that is out of use to the boundary.
//
// Only Saver works on a running member. The others open the data directory of a member that is not running.
package recovery
