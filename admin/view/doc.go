// Package view converts rows of the replicated state, which are designed for
// storage, into the admin API's response types. The API handlers and the status
// report both use it, so they describe objects consistently.
//
// [Message], [Request], [Database], [Members] and [BoundaryEvents] each
// describe one kind of object, and are the best place to start. [Names]
// translates member IDs into names, and [Selection] finds the messages that
// match a filter.
//
// The package never modifies the state and doesn't handle HTTP.
package view
