// Package link is multiplexed RPC: it carries requests and answers between two members over one connection of the cluster
// port. Many requests can be pending at once, and are answered in any order.
//
// After a failure, a caller must know whether the other member may have acted. So there
// are two errors for a broken connection: with ErrUnreachable the request was not sent,
// and with ErrUnknownOutcome it may have been handled.
//
// A peer that does not respond, because its process or the network has stopped, is
// noticed after about five seconds.
//
// The package does not know what the requests mean. Other packages describe their requests
// with a Method, and register the handlers in a Mux.
package link
