package reply

// Replies to AUTH (RFC 4954).
var (
	// AuthOk is sent when the username and password are correct (RFC 4954 §4).
	AuthOk = define(Auth, 235, "2.7.0", "Authentication succeeded")

	// Challenge is sent when the mechanism needs another response. The text is a
	// base64-encoded challenge.
	Challenge = define(Auth, 334, "", "%s")

	// AuthNotOffered is sent when `auth` is `off` on the listener.
	AuthNotOffered = define(Auth, 502, "5.5.1", "Authentication not enabled")

	// AuthNeedsTLS is sent when the connection isn't using TLS.
	AuthNeedsTLS = define(Auth, 538, "5.7.11", "Encryption required for requested authentication mechanism")

	// AuthNeedsEHLO is sent when the client used HELO instead of EHLO.
	AuthNeedsEHLO = define(Auth, 503, "5.5.1", "Send EHLO before AUTH")

	// AuthRepeated is sent when the client has already authenticated.
	AuthRepeated = define(Auth, 503, "5.5.1", "Already authenticated")

	// AuthInTransaction is sent when a mail transaction is in progress.
	AuthInTransaction = define(Auth, 503, "5.5.1", "AUTH not permitted during a mail transaction")

	// AuthSyntax is sent when the command is malformed.
	AuthSyntax = define(Auth, 501, "5.5.4", "Syntax: AUTH mechanism [initial-response]")

	// AuthMechanism is sent when the mechanism is neither PLAIN nor LOGIN.
	AuthMechanism = define(Auth, 504, "5.5.4", "Authentication mechanism not recognized")

	// AuthBase64 is sent when a response cannot be decoded.
	AuthBase64 = define(Auth, 501, "5.5.2", "Invalid base64 in response")

	// AuthResponse is sent when a response is invalid for the mechanism (RFC 4616 §2).
	AuthResponse = define(Auth, 501, "5.5.2", "Malformed authentication response")

	// AuthCancelled is sent when the client responds with `*`.
	AuthCancelled = define(Auth, 501, "5.7.0", "Authentication canceled")

	// AuthLineTooLong is sent when a response exceeds 2,048 bytes.
	AuthLineTooLong = define(Auth, 500, "5.5.6", "Authentication exchange line is too long")

	// AuthDenied is sent when the username or password is wrong. The server doesn't
	// reveal which.
	AuthDenied = define(Auth, 535, "5.7.8", "Authentication credentials invalid")

	// AuthDeniedRepeatedly is sent when the client sends invalid credentials for the
	// third time in a session.
	AuthDeniedRepeatedly = define(Auth, 421, "4.7.0", "Too many failed authentications, closing connection")

	// AuthUnavailable is sent when the users file can't be read, Dovecot isn't
	// responding, or too many clients are logging in at once.
	AuthUnavailable = define(Auth, 454, "4.7.0", "Temporary authentication failure, try again later")

	// AuthBlocked is sent when there have been
	// [too many failed attempts](../queue/receiving.md#brute-force-protection) in the last 30 to 60 minutes.
	// The password isn't checked.
	AuthBlocked = define(Auth, 454, "4.7.0", "Too many failed authentications, try again later")
)

// Replies to MAIL from clients that must authenticate.
var (
	// AuthRequired is sent when the listener requires authentication (RFC 4954 §6).
	AuthRequired = define(MailFrom, 530, "5.7.0", "Authentication required")

	// AuthOutdated is sent when the user has been modified or removed since logging
	// in, or Dovecot no longer accepts the password.
	AuthOutdated = define(MailFrom, 421, "4.7.0", "Reauthentication required, closing connection")

	// SenderDenied is sent when the address isn't among the senders of the client's
	// application or, with `sender-login-check`, of its login.
	SenderDenied = define(MailFrom, 553, "5.7.1", "You may not send as this address")

	// BounceDenied is sent when an application has a list of recipients but none of
	// senders, and a bounce would go to someone who isn't on the list.
	BounceDenied = define(MailFrom, 553, "5.7.1", "Application %s must use one of its allowed senders or recipients as the sender")

	// AuthorDenied is sent when the client's senders are restricted, and
	// the header has [an address of yours that the user may not
	// use](../queue/receiving.md#sender-restrictions).
	AuthorDenied = define(Message, 550, "5.7.1", "You may not use %s in the %s header")

	// AuthorTooLong is sent when the client's senders are restricted, and
	// `From` or a similar header exceeds 32 KiB.
	AuthorTooLong = define(Message, 550, "5.7.1", "The %s header is too long to check")
)
