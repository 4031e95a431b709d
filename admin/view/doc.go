// Package view converts rows of the replicated state, which are designed for
// storage, into the admin API's response types. The API handlers and the status
// report both use it, so they describe objects consistently.
//
// [Message], [Request], [Database], [Members] and [BoundaryEvents] each
// describe one kind of object, and are the best place to start. [Names]
// translates member IDs into names, and [Selection] finds the messages that
// match a filter.
//
// The package never modifies the state and doesn't handle HTTP. The current
// time normally means the time of the last applied log entry (Applied().Time)
// rather than the local clock. A mail.Time or mail.Duration is in milliseconds,
// and a zero time means unset.
//
// A message is active while it has pending recipients, and finished after that.
// Unless a resubmit request selects messages by ID, it scans each database's
// deliveries in time order. A tracking record is a message's history without
// its content, which members keep separately from the replicated state.
package view
