// Package link implements multiplexed RPC between cluster members. All calls
// from one member to another share a single cluster port connection, and
// responses can arrive in any order.
//
// A [Client] makes calls, and [Serve] handles them. Both treat requests and
// responses as opaque bytes. Most users should start with [Method], which
// defines a typed RPC and registers its handler in a [Mux]. The wire format is
// described in frame.go.
//
// When a call fails, the caller needs to know whether the peer might have acted
// on it. [ErrUnreachable] means that the request was never sent, while
// [ErrUnknownOutcome] means that it may have been handled.
//
// A frozen peer or a network outage is detected after about five seconds.
package link
