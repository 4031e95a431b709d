package reply

// This file defines the SMTP replies that concern the session rather than a message.

// Replies to a new connection.
var (

	// Greeting is sent when the session is accepted.
	Greeting = define(Connect, 220, "", "%s ESMTP Service Ready")

	// Busy is sent when all sessions are in use, and [none can be closed](../operations/security.md#overload-and-malicious-input).
	Busy = define(Connect, 421, "4.7.0", "Too many connections, try again later").enforcing("sessions-max")

	// BusyClient is sent when the client has too many sessions.
	BusyClient = define(Connect, 421, "4.7.0", "Too many connections from your address, try again later").
			enforcing("sessions-per-client")

	// ConnectionRate is sent when the client connects too often.
	ConnectionRate = define(Connect, 421, "4.7.0", "Too many new connections from your address, try again later").
			enforcing("connection-rate")

	// NoMember is sent when no member behind this front end accepts mail.
	NoMember = define(Connect, 421, "4.3.2", "no server accepts mail now; try again later")

	// ProxyUnlisted is sent when a front end or load balancer is missing in `proxy-from` of this listener.
	ProxyUnlisted = define(Connect, 421, "4.3.5", "PROXY header from an address that is not in proxy-from, closing connection")

	// EarlyTalker is sent when the client has not waited for the greeting (RFC 5321 §3.1).
	EarlyTalker = define(Connect, 554, "5.5.0", "Data received before the greeting, closing connection").enforcing("early-talkers")

	// Unsynchronized is sent when the client has used PIPELINING before it was offered (RFC 2920 §3.1).
	Unsynchronized = define(Hello, 554, "5.5.0", "Commands sent before the reply to EHLO, closing connection").
			enforcing("early-talkers")
)

// Replies to any command.
var (

	// CommandFraming is sent when a command line contains CR, LF or NUL before its CRLF (RFC 5321 §2.3.8).
	CommandFraming = define(Any, 500, "5.5.2", "Bare CR, bare LF or NUL in command, closing connection")

	// CommandTooLong is sent when a command line has more than 2,048 bytes; it is ignored.
	CommandTooLong = define(Any, 500, "5.5.2", "Command line too long")

	// CommandUnknown is sent when there is no such command.
	CommandUnknown = define(Any, 500, "5.5.2", "Command not recognized")

	// Forwarded is sent when a client in `relay-networks` has sent XFORWARD.
	Forwarded = define(Any, 250, "2.0.0", "Attributes noted")

	// EHLORequired is sent when MAIL, RCPT, DATA or BDAT came before EHLO or HELO; after STARTTLS, EHLO is needed again.
	EHLORequired = define(Any, 503, "5.5.1", "Send EHLO first")

	// TLSRequired is sent when this listener requires TLS (RFC 3207 §4).
	TLSRequired = define(Any, 530, "5.7.0", "Must issue a STARTTLS command first")

	// TooManyCommands is sent when too many commands have followed the last accepted message.
	TooManyCommands = define(Any, 421, "4.7.0", "Too many commands without a message, closing connection").enforcing("commands-max")

	// Replaced is sent when a new client needs the session, which was idle for longest, or slow while its IPv4 /24 or IPv6 /48 had
	// many.
	Replaced = define(Any, 421, "4.7.0", "Too many connections, closing this slow one").enforcing("sessions-max")

	// TooManyErrors is sent when too many commands were refused since the last accepted message.
	TooManyErrors = define(Any, 421, "4.7.0", "Too many errors, closing connection").enforcing("errors-max")

	// CommandTimeout is sent when no command came for `command-time`.
	CommandTimeout = define(Any, 421, "4.4.2", "Timeout waiting for a command, closing connection").enforcing("command-time").
			replacing("Idle timeout, bye bye")

	// TransactionTimeout is sent when no message has followed MAIL in time.
	TransactionTimeout = define(Any, 421, "4.4.2", "Transaction took too long, closing connection").enforcing("transaction-time")

	// InternalError is sent when the server has a fault, which is in its log.
	InternalError = define(Any, 421, "4.3.0", "Internal error on this server, closing connection").replacing("Internal server error")
)

// Replies to HELO, EHLO and STARTTLS.
var (

	// HelloName is sent when the argument is missing.
	HelloName = define(Hello, 501, "5.5.4", "EHLO and HELO require a domain or an address literal").
			replacing("Domain/address argument required for HELO")

	// TLSReady is sent when the client can start TLS; data that it has already sent is ignored (RFC 3207 §5).
	TLSReady = define(StartTLS, 220, "2.0.0", "Ready to start TLS")

	// TLSActive is sent when the connection already has TLS.
	TLSActive = define(StartTLS, 503, "5.5.1", "TLS is already on")

	// TLSNotOffered is sent when this listener has no certificate.
	TLSNotOffered = define(StartTLS, 502, "5.5.1", "STARTTLS is not offered")

	// TLSUnavailable is sent when the certificate cannot be read (RFC 3207 §4).
	TLSUnavailable = define(StartTLS, 454, "4.7.0", "TLS is not available at the moment, try again later")

	// TLSArgument is sent when the command has an argument.
	TLSArgument = define(StartTLS, 501, "5.5.4", "STARTTLS takes no argument")
)

// Replies to commands that are not part of a transaction.
var (

	// Noop is sent for NOOP.
	Noop = define(Other, 250, "2.0.0", "Ok").replacing("I have successfully done nothing")

	// Reset is sent for RSET.
	Reset = define(Other, 250, "2.0.0", "Reset").replacing("Session reset")

	// Bye is sent for QUIT.
	Bye = define(Other, 221, "2.0.0", "Bye").replacing("Bye")

	// Verify is sent for VRFY, so that clients cannot collect addresses.
	Verify = define(Other, 252, "2.5.0", "Addresses are not verified; send the message").
		replacing("Cannot VRFY user, but will accept message")

	// ExpandNotOffered is sent for EXPN.
	ExpandNotOffered = define(Other, 502, "5.5.1", "EXPN is not offered").replacing("EXPN command not implemented")

	// HelpNotOffered is sent for HELP.
	HelpNotOffered = define(Other, 502, "5.5.1", "HELP is not offered").replacing("HELP command not implemented")
)
