package reply

// Replies to a new connection.
var (
	Greeting = define(Entry{Code: 220, Text: "%s ESMTP Service Ready", At: Connect, When: "the session is accepted"})

	Busy = define(Entry{Code: 421, Enhanced: "4.7.0", Text: "Too many connections, try again later", At: Connect,
		When: "`sessions-max` sessions are open, and all of them wait for replies or are the only one of their network that sends a message; a quarter of them is reserved for our own clients", Limit: "sessions-max"})
	BusyClient = define(Entry{Code: 421, Enhanced: "4.7.0", Text: "Too many connections from your address, try again later", At: Connect,
		When: "`sessions-per-client` sessions are open from this IPv4 address or IPv6 /64", Limit: "sessions-per-client"})
	ConnectionRate = define(Entry{Code: 421, Enhanced: "4.7.0", Text: "Too many new connections from your address, try again later", At: Connect,
		When: "this IPv4 address or IPv6 /64 connects more often than `connection-rate`", Limit: "connection-rate"})
	EarlyTalker = define(Entry{Code: 554, Enhanced: "5.5.0", Text: "Data received before the greeting, closing connection", At: Connect,
		When: "the client has not waited for the greeting (RFC 5321 §3.1), which is typical of programs that send spam", Limit: "early-talkers"})
	Unsynchronized = define(Entry{Code: 554, Enhanced: "5.5.0", Text: "Commands sent before the reply to EHLO, closing connection", At: Hello,
		When: "the client has used PIPELINING before it was offered (RFC 2920 §3.1)", Limit: "early-talkers"})
)

// Replies to any command.
var (
	CommandFraming = define(Entry{Code: 500, Enhanced: "5.5.2", Text: "Bare CR, bare LF or NUL in command, closing connection", At: Any,
		When: "a command line contains CR, LF or NUL before its CRLF (RFC 5321 §2.3.8). It may be a part of a message that another server did not check"})
	CommandTooLong = define(Entry{Code: 500, Enhanced: "5.5.2", Text: "Command line too long", At: Any,
		When: "a command line has more than 2,048 bytes; it is ignored"})
	CommandUnknown = define(Entry{Code: 500, Enhanced: "5.5.2", Text: "Command not recognized", At: Any,
		When: "there is no such command"})
	EHLORequired = define(Entry{Code: 503, Enhanced: "5.5.1", Text: "Send EHLO first", At: Any,
		When: "MAIL, RCPT, DATA or BDAT came before EHLO or HELO; after STARTTLS, EHLO is needed again"})
	TLSRequired = define(Entry{Code: 530, Enhanced: "5.7.0", Text: "Must issue a STARTTLS command first", At: Any,
		When: "this listener requires TLS (RFC 3207 §4)"})
	TooManyCommands = define(Entry{Code: 421, Enhanced: "4.7.0", Text: "Too many commands without a message, closing connection", At: Any,
		When: "the client has sent more than `commands-max` other commands since the last accepted message", Limit: "commands-max"})
	Replaced = define(Entry{Code: 421, Enhanced: "4.7.0", Text: "Too many connections, closing this slow one", At: Any,
		When: "`sessions-max` sessions are open, a new client has connected, and this session was idle for longest, or was sending a message slowly while its IPv4 /24 or IPv6 /48 had many sessions", Limit: "sessions-max"})
	TooManyErrors = define(Entry{Code: 421, Enhanced: "4.7.0", Text: "Too many errors, closing connection", At: Any,
		When: "more than `errors-max` commands were refused since the last accepted message", Limit: "errors-max"})
	CommandTimeout = define(Entry{Code: 421, Enhanced: "4.4.2", Text: "Timeout waiting for a command, closing connection", At: Any,
		When: "no command came for `command-time`", Limit: "command-time", Library: []string{"Idle timeout, bye bye"}})
	TransactionTimeout = define(Entry{Code: 421, Enhanced: "4.4.2", Text: "Transaction took too long, closing connection", At: Any,
		When: "MAIL was accepted more than `transaction-time` ago, and the client has not sent the message", Limit: "transaction-time"})
	InternalError = define(Entry{Code: 421, Enhanced: "4.3.0", Text: "Internal error on this server, closing connection", At: Any,
		When: "the server has a fault, which is in its log", Library: []string{"Internal server error"}})
)

// Replies to HELO, EHLO and STARTTLS.
var (
	HelloName = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "EHLO and HELO require a domain or an address literal", At: Hello,
		When: "the argument is missing", Library: []string{"Domain/address argument required for HELO"}})

	TLSReady = define(Entry{Code: 220, Enhanced: "2.0.0", Text: "Ready to start TLS", At: StartTLS,
		When: "the client can start TLS; data that it has already sent is ignored (RFC 3207 §5)"})
	TLSActive     = define(Entry{Code: 503, Enhanced: "5.5.1", Text: "TLS is already on", At: StartTLS, When: "the connection already has TLS"})
	TLSNotOffered = define(Entry{Code: 502, Enhanced: "5.5.1", Text: "STARTTLS is not offered", At: StartTLS,
		When: "this listener has no certificate"})
	TLSUnavailable = define(Entry{Code: 454, Enhanced: "4.7.0", Text: "TLS is not available at the moment, try again later", At: StartTLS,
		When: "the certificate cannot be read (RFC 3207 §4)"})
	TLSArgument = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "STARTTLS takes no argument", At: StartTLS, When: "the command has an argument"})
)

// Replies to commands that are not part of a transaction.
var (
	Noop   = define(Entry{Code: 250, Enhanced: "2.0.0", Text: "Ok", At: Other, When: "NOOP", Library: []string{"I have successfully done nothing"}})
	Reset  = define(Entry{Code: 250, Enhanced: "2.0.0", Text: "Reset", At: Other, When: "RSET", Library: []string{"Session reset"}})
	Bye    = define(Entry{Code: 221, Enhanced: "2.0.0", Text: "Bye", At: Other, When: "QUIT", Library: []string{"Bye"}})
	Verify = define(Entry{Code: 252, Enhanced: "2.5.0", Text: "Addresses are not verified; send the message", At: Other,
		When: "VRFY, so that nobody can collect addresses", Library: []string{"Cannot VRFY user, but will accept message"}})
	ExpandNotOffered = define(Entry{Code: 502, Enhanced: "5.5.1", Text: "EXPN is not offered", At: Other, When: "EXPN", Library: []string{"EXPN command not implemented"}})
	HelpNotOffered   = define(Entry{Code: 502, Enhanced: "5.5.1", Text: "HELP is not offered", At: Other, When: "HELP", Library: []string{"HELP command not implemented"}})
)
