package reply

// Replies to a new connection, including one that doesn't wait its turn.
var (
	// Greeting is sent when the connection is accepted.
	Greeting = define(Connect, 220, "", "%s ESMTP Service Ready")

	// Busy is sent when the session limit has been reached and [no session can
	// be
	// evicted](../queue/security.md#denial-of-service-and-malicious-input).
	Busy = define(Connect, 421, "4.7.0", "Too many connections, try again later").enforcingSetting("sessions-max")

	// BusyClient is sent when the client has too many concurrent sessions.
	BusyClient = define(Connect, 421, "4.7.0", "Too many connections from your address, try again later").
			enforcingSetting("sessions-per-client")

	// ConnectionRate is sent when the client exceeds its connection rate limit.
	// A frontend also has [a fixed limit of its
	// own](../queue/frontend.md#connection-rate-limit).
	ConnectionRate = define(Connect, 421, "4.7.0", "Too many new connections from your address, try again later").
			enforcingSetting("connection-rate")

	// NoMember is sent when none of the members behind this frontend are accepting
	// mail.
	NoMember = define(Connect, 421, "4.3.2", "No servers available, try again later")

	// ProxyUnlisted is sent when a frontend or load balancer isn't listed in the
	// listener's `proxy-from` setting.
	ProxyUnlisted = define(Connect, 421, "4.3.5", "PROXY header from an address that is not in proxy-from, closing connection")

	// EarlyTalker is sent when the client doesn't wait for the greeting
	// (RFC 5321 §3.1).
	EarlyTalker = define(Connect, 554, "5.5.0", "Data received before the greeting, closing connection").enforcingSetting("early-talkers")

	// UnexpectedHandshake is sent when the client starts with a TLS handshake, but
	// the listener doesn't use implicit TLS. Devices often call that mode "SSL".
	UnexpectedHandshake = define(Connect, 554, "5.5.0", "TLS handshake without STARTTLS; use STARTTLS, or a listener with tls = 'implicit'")

	// Unsynchronized is sent when the client pipelines commands before PIPELINING has
	// been advertised (RFC 2920 §3.1).
	Unsynchronized = define(Hello, 554, "5.5.0", "Commands sent before the reply to EHLO, closing connection").
			enforcingSetting("early-talkers")
)

// Replies to any command.
var (
	// CommandFraming is sent when a command line contains CR, LF or NUL before
	// its CRLF (RFC 5321 §2.3.8).
	CommandFraming = define(Any, 500, "5.5.2", "Bare CR, bare LF or NUL in command, closing connection")

	// CommandTooLong is sent when a command line exceeds 2,048 bytes. The command is
	// ignored.
	CommandTooLong = define(Any, 500, "5.5.2", "Command line too long")

	// CommandUnknown is sent when the command is unknown.
	CommandUnknown = define(Any, 500, "5.5.2", "Command not recognized")

	// Forwarded is sent when a client in `relay-networks` sends XFORWARD.
	Forwarded = define(Any, 250, "2.0.0", "Attributes accepted")

	// EHLORequired is sent when the client sends MAIL, RCPT, DATA or BDAT before EHLO
	// or HELO. Clients must repeat EHLO after STARTTLS.
	EHLORequired = define(Any, 503, "5.5.1", "Send EHLO first")

	// TLSRequired is sent when the listener requires TLS (RFC 3207 §4).
	TLSRequired = define(Any, 530, "5.7.0", "Must issue a STARTTLS command first")

	// TooManyCommands is sent when the client has sent too many commands since its
	// last accepted message.
	TooManyCommands = define(Any, 421, "4.7.0", "Too many commands without a message, closing connection").enforcingSetting("commands-max")

	// Evicted is sent when the session is evicted to make room for a new
	// client, either because it has been idle the longest or because it is slow
	// and its network (IPv4 /24 or IPv6 /48) has many sessions.
	Evicted = define(Any, 421, "4.7.0", "Too many connections, closing slow connection").enforcingSetting("sessions-max")

	// TooManyErrors is sent when too many commands have been rejected since the last
	// accepted message.
	TooManyErrors = define(Any, 421, "4.7.0", "Too many errors, closing connection").enforcingSetting("errors-max")

	// CommandTimeout is sent when no command arrives within `command-timeout`.
	CommandTimeout = define(Any, 421, "4.4.2", "Timeout waiting for a command, closing connection").enforcingSetting("command-timeout").
			replacingGoSMTP("Idle timeout, bye bye")

	// TransactionTimeout is sent when the client takes too long to send a message
	// after MAIL.
	TransactionTimeout = define(Any, 421, "4.4.2", "Transaction took too long, closing connection").enforcingSetting("transaction-timeout")

	// InternalError is sent when an internal error occurs. See the log for details.
	InternalError = define(Any, 421, "4.3.0", "Internal error on this server, closing connection").replacingGoSMTP("Internal server error")
)

// Replies to HELO, EHLO and STARTTLS.
var (
	// HelloName is sent when the argument is missing.
	HelloName = define(Hello, 501, "5.5.4", "EHLO and HELO require a domain or an address literal").
			replacingGoSMTP("Domain/address argument required for HELO")

	// TLSReady is sent when the server is ready for the TLS handshake. Any data the
	// client has already sent is discarded (RFC 3207 §5).
	TLSReady = define(StartTLS, 220, "2.0.0", "Ready to start TLS")

	// TLSActive is sent when the connection is already using TLS.
	TLSActive = define(StartTLS, 503, "5.5.1", "TLS already active")

	// TLSNotOffered is sent when `tls` is `off` on the listener, which is the default
	// if it has no certificate.
	TLSNotOffered = define(StartTLS, 502, "5.5.1", "STARTTLS not available")

	// TLSUnavailable is sent when the certificate cannot be read (RFC 3207 §4).
	TLSUnavailable = define(StartTLS, 454, "4.7.0", "TLS temporarily unavailable, try again later")

	// TLSArgument is sent when the command has an argument.
	TLSArgument = define(StartTLS, 501, "5.5.4", "STARTTLS takes no argument")
)

// Replies to commands that are not part of a transaction.
var (
	// Noop is sent when the client sends NOOP.
	Noop = define(Other, 250, "2.0.0", "Ok").replacingGoSMTP("I have successfully done nothing")

	// Reset is sent when the client sends RSET.
	Reset = define(Other, 250, "2.0.0", "Reset").replacingGoSMTP("Session reset")

	// Bye is sent when the client sends QUIT.
	Bye = define(Other, 221, "2.0.0", "Bye").replacingGoSMTP("Bye")

	// Verify is sent when the client sends VRFY. The reply is always the same, to
	// prevent address harvesting.
	Verify = define(Other, 252, "2.5.0", "Address not verified, send mail to attempt delivery").
		replacingGoSMTP("Cannot VRFY user, but will accept message")

	// ExpandNotOffered is sent when the client sends EXPN.
	ExpandNotOffered = define(Other, 502, "5.5.1", "EXPN not supported").replacingGoSMTP("EXPN command not implemented")

	// HelpNotOffered is sent when the client sends HELP.
	HelpNotOffered = define(Other, 502, "5.5.1", "HELP not supported").replacingGoSMTP("HELP command not implemented")
)
