// Package wire is the layer between the network and an unmodified go-smtp
// server. It handles the parts of SMTP that could lose or alter mail: TLS,
// command framing, BDAT, message content and timeouts. It also implements AUTH,
// XFORWARD and the PROXY protocol. go-smtp, called "the library" in names, sees
// only plaintext command lines, one at a time, and nothing of a message but its
// final dot.
//
// To use the package, fill in a [Config] and have go-smtp serve the [Listener]
// returned by [Config.Listen]. Each connection is wrapped in a [Conn]. When
// go-smtp calls Session.Data, call [Conn.Begin] and read the content from the
// returned [Message]. Policy, such as permissions and address checks, is left
// to the caller and the callbacks in Config, as is queuing.
//
// Each connection, including its messages, is handled by a single goroutine,
// which owns all of the Conn's fields except those guarded by mu. This also
// holds for BDAT: go-smtp is given a DATA command in its place, and we read the
// chunks ourselves.
//
// A Conn embeds its read buffer (input.go), its protocol state (conn.go) and
// its pending replies (reply.go). Sending a reply normally just buffers it
// until the next read from the network. go-smtp doesn't expose its state, so we
// record which command each reply is for (setCommand) and infer the state from
// the replies. SMTP data goes through Conn.stream, which is Conn.socket plus
// TLS, if that's in use.
//
// Two events can interrupt a wait for the client. Draining, at shutdown, closes
// connections that have no open transaction. Revoking evicts a connection so
// that a full server can give its slot to a new client. Every read therefore
// declares a phase, which says what we're waiting for and so which of the two
// may interrupt it.
//
// To follow the code, start with [Conn.Read] for commands, [Conn.Write] for
// replies and [Message.Next] for content.
package wire
