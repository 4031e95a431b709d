package reply

// This file defines the SMTP replies about authentication (RFC 4954).

// Replies to AUTH.
var (

	// AuthOk is sent when name and password are correct (RFC 4954 §4).
	AuthOk = define(Auth, 235, "2.7.0", "Authentication succeeded")

	// Challenge is sent when the mechanism needs another response; the text is base64.
	Challenge = define(Auth, 334, "", "%s")

	// AuthNotOffered is sent when this listener has no users.
	AuthNotOffered = define(Auth, 502, "5.5.1", "AUTH is not offered")

	// AuthNeedsTLS is sent when the connection has no TLS.
	AuthNeedsTLS = define(Auth, 538, "5.7.11", "Encryption required for requested authentication mechanism")

	// AuthNeedsEHLO is sent when the client has sent HELO.
	AuthNeedsEHLO = define(Auth, 503, "5.5.1", "Send EHLO before AUTH")

	// AuthRepeated is sent when AUTH is repeated.
	AuthRepeated = define(Auth, 503, "5.5.1", "Already authenticated")

	// AuthInTransaction is sent when MAIL was accepted, and the transaction has not ended.
	AuthInTransaction = define(Auth, 503, "5.5.1", "AUTH is not possible inside a transaction")

	// AuthSyntax is sent when the command is invalid.
	AuthSyntax = define(Auth, 501, "5.5.4", "Syntax: AUTH mechanism and an initial response")

	// AuthMechanism is sent when the mechanism is neither PLAIN nor LOGIN.
	AuthMechanism = define(Auth, 504, "5.5.4", "Authentication mechanism not recognized")

	// AuthBase64 is sent when a response cannot be decoded.
	AuthBase64 = define(Auth, 501, "5.5.2", "Response is not base64")

	// AuthResponse is sent when a response is invalid for the mechanism (RFC 4616 §2).
	AuthResponse = define(Auth, 501, "5.5.2", "Malformed authentication response")

	// AuthCancelled is sent when the client has sent `*` as a response.
	AuthCancelled = define(Auth, 501, "5.7.0", "Authentication cancelled")

	// AuthLineTooLong is sent when a response has more than 2,048 bytes.
	AuthLineTooLong = define(Auth, 500, "5.5.6", "Authentication exchange line is too long")

	// AuthDenied is sent when name or password is wrong; nothing shows which one.
	AuthDenied = define(Auth, 535, "5.7.8", "Authentication credentials invalid")

	// AuthDeniedRepeatedly is sent when the name or the password is wrong for the third time in a session.
	AuthDeniedRepeatedly = define(Auth, 421, "4.7.0", "Too many failed authentications, closing connection")

	// AuthUnavailable is sent when the file of users cannot be read, Dovecot does not respond, or too many clients log in at once.
	AuthUnavailable = define(Auth, 454, "4.7.0", "Temporary authentication failure, try again later")

	// AuthBlocked is sent when [too many attempts](configuration.md#users) failed in the last 30 to 60 minutes; the password is not
	// checked.
	AuthBlocked = define(Auth, 454, "4.7.0", "Too many failed authentications, try again later")
)

// Replies to MAIL from clients that must authenticate.
var (

	// AuthRequired is sent when this listener accepts mail only after AUTH (RFC 4954 §6).
	AuthRequired = define(MailFrom, 530, "5.7.0", "Authentication required")

	// AuthOutdated is sent when the user was changed or removed since the login, or Dovecot does not confirm the password any more.
	AuthOutdated = define(MailFrom, 421, "4.7.0", "Connect and authenticate again, closing connection")

	// SenderDenied is sent when the listener has `sender-login-check`, and the user may not send as this address.
	SenderDenied = define(MailFrom, 553, "5.7.1", "You may not send as this address")
)
