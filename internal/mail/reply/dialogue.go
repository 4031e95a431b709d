package reply

// This file defines the SMTP replies that concern the session rather than a message.
// When states the condition of each reply, and goes into docs/smtp.md. See Entry for the other fields.

// Replies to a new connection.
var (
	Greeting = define(Entry{
		Code: 220, At: Connect,
		Text: "%s ESMTP Service Ready",
		When: "the session is accepted",
	})

	Busy = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: Connect, Limit: "sessions-max",
		Text: "Too many connections, try again later",
		When: "all sessions are in use, and [none can be closed](security.md#overload-and-malicious-input)",
	})
	BusyClient = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: Connect, Limit: "sessions-per-client",
		Text: "Too many connections from your address, try again later",
		When: "the client has too many sessions",
	})
	ConnectionRate = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: Connect, Limit: "connection-rate",
		Text: "Too many new connections from your address, try again later",
		When: "the client connects too often",
	})
	NoMember = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Connect,
		Text: "no server accepts mail now; try again later",
		When: "no member behind this front end accepts mail",
	})
	ProxyUnlisted = define(Entry{
		Code: 421, Enhanced: "4.3.5", At: Connect,
		Text: "PROXY header from an address that is not in proxy-from, closing connection",
		When: "a front end or load balancer is missing in `proxy-from` of this listener",
	})
	EarlyTalker = define(Entry{
		Code: 554, Enhanced: "5.5.0", At: Connect, Limit: "early-talkers",
		Text: "Data received before the greeting, closing connection",
		When: "the client has not waited for the greeting (RFC 5321 §3.1)",
	})
	Unsynchronized = define(Entry{
		Code: 554, Enhanced: "5.5.0", At: Hello, Limit: "early-talkers",
		Text: "Commands sent before the reply to EHLO, closing connection",
		When: "the client has used PIPELINING before it was offered (RFC 2920 §3.1)",
	})
)

// Replies to any command.
var (
	CommandFraming = define(Entry{
		Code: 500, Enhanced: "5.5.2", At: Any,
		Text: "Bare CR, bare LF or NUL in command, closing connection",
		When: "a command line contains CR, LF or NUL before its CRLF (RFC 5321 §2.3.8)",
	})
	CommandTooLong = define(Entry{
		Code: 500, Enhanced: "5.5.2", At: Any,
		Text: "Command line too long",
		When: "a command line has more than 2,048 bytes; it is ignored",
	})
	CommandUnknown = define(Entry{
		Code: 500, Enhanced: "5.5.2", At: Any,
		Text: "Command not recognized",
		When: "there is no such command",
	})
	Forwarded = define(Entry{
		Code: 250, Enhanced: "2.0.0", At: Any,
		Text: "Attributes noted",
		When: "a client in `relay-networks` has sent XFORWARD",
	})
	EHLORequired = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: Any,
		Text: "Send EHLO first",
		When: "MAIL, RCPT, DATA or BDAT came before EHLO or HELO; after STARTTLS, EHLO is needed again",
	})
	TLSRequired = define(Entry{
		Code: 530, Enhanced: "5.7.0", At: Any,
		Text: "Must issue a STARTTLS command first",
		When: "this listener requires TLS (RFC 3207 §4)",
	})
	TooManyCommands = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: Any, Limit: "commands-max",
		Text: "Too many commands without a message, closing connection",
		When: "counted since the last accepted message",
	})
	Replaced = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: Any, Limit: "sessions-max",
		Text: "Too many connections, closing this slow one",
		When: "a new client needs the session, which was idle for longest, or slow while its IPv4 /24 or IPv6 /48 had many",
	})
	TooManyErrors = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: Any, Limit: "errors-max",
		Text: "Too many errors, closing connection",
		When: "refused commands are counted since the last accepted message",
	})
	CommandTimeout = define(Entry{
		Code: 421, Enhanced: "4.4.2", At: Any, Limit: "command-time",
		Text:    "Timeout waiting for a command, closing connection",
		When:    "no command came for `command-time`",
		Library: []string{"Idle timeout, bye bye"},
	})
	TransactionTimeout = define(Entry{
		Code: 421, Enhanced: "4.4.2", At: Any, Limit: "transaction-time",
		Text: "Transaction took too long, closing connection",
		When: "no message has followed MAIL in time",
	})
	InternalError = define(Entry{
		Code: 421, Enhanced: "4.3.0", At: Any,
		Text:    "Internal error on this server, closing connection",
		When:    "the server has a fault, which is in its log",
		Library: []string{"Internal server error"},
	})
)

// Replies to HELO, EHLO and STARTTLS.
var (
	HelloName = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: Hello,
		Text:    "EHLO and HELO require a domain or an address literal",
		When:    "the argument is missing",
		Library: []string{"Domain/address argument required for HELO"},
	})

	TLSReady = define(Entry{
		Code: 220, Enhanced: "2.0.0", At: StartTLS,
		Text: "Ready to start TLS",
		When: "the client can start TLS; data that it has already sent is ignored (RFC 3207 §5)",
	})
	TLSActive = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: StartTLS,
		Text: "TLS is already on",
		When: "the connection already has TLS",
	})
	TLSNotOffered = define(Entry{
		Code: 502, Enhanced: "5.5.1", At: StartTLS,
		Text: "STARTTLS is not offered",
		When: "this listener has no certificate",
	})
	TLSUnavailable = define(Entry{
		Code: 454, Enhanced: "4.7.0", At: StartTLS,
		Text: "TLS is not available at the moment, try again later",
		When: "the certificate cannot be read (RFC 3207 §4)",
	})
	TLSArgument = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: StartTLS,
		Text: "STARTTLS takes no argument",
		When: "the command has an argument",
	})
)

// Replies to commands that are not part of a transaction.
var (
	Noop = define(Entry{
		Code: 250, Enhanced: "2.0.0", At: Other,
		Text:    "Ok",
		When:    "NOOP",
		Library: []string{"I have successfully done nothing"},
	})
	Reset = define(Entry{
		Code: 250, Enhanced: "2.0.0", At: Other,
		Text:    "Reset",
		When:    "RSET",
		Library: []string{"Session reset"},
	})
	Bye = define(Entry{
		Code: 221, Enhanced: "2.0.0", At: Other,
		Text:    "Bye",
		When:    "QUIT",
		Library: []string{"Bye"},
	})
	Verify = define(Entry{
		Code: 252, Enhanced: "2.5.0", At: Other,
		Text:    "Addresses are not verified; send the message",
		When:    "VRFY, so that nobody can collect addresses",
		Library: []string{"Cannot VRFY user, but will accept message"},
	})
	ExpandNotOffered = define(Entry{
		Code: 502, Enhanced: "5.5.1", At: Other,
		Text:    "EXPN is not offered",
		When:    "EXPN",
		Library: []string{"EXPN command not implemented"},
	})
	HelpNotOffered = define(Entry{
		Code: 502, Enhanced: "5.5.1", At: Other,
		Text:    "HELP is not offered",
		When:    "HELP",
		Library: []string{"HELP command not implemented"},
	})
)
