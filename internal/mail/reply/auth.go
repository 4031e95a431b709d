package reply

// This file defines the SMTP replies about authentication (RFC 4954).
// When states the condition of each reply, and goes into docs/smtp.md. See Entry for the other fields.

// Replies to AUTH.
var (
	AuthOk = define(Entry{
		Code: 235, Enhanced: "2.7.0", At: Auth,
		Text: "Authentication succeeded",
		When: "name and password are correct (RFC 4954 §4)",
	})
	Challenge = define(Entry{
		Code: 334, At: Auth,
		Text: "%s",
		When: "the mechanism needs another response; the text is base64",
	})
	AuthNotOffered = define(Entry{
		Code: 502, Enhanced: "5.5.1", At: Auth,
		Text: "AUTH is not offered",
		When: "this listener has no users",
	})
	AuthNeedsTLS = define(Entry{
		Code: 538, Enhanced: "5.7.11", At: Auth,
		Text: "Encryption required for requested authentication mechanism",
		When: "the connection has no TLS",
	})
	AuthNeedsEHLO = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: Auth,
		Text: "Send EHLO before AUTH",
		When: "the client has sent HELO",
	})
	AuthRepeated = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: Auth,
		Text: "Already authenticated",
		When: "AUTH is repeated",
	})
	AuthInTransaction = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: Auth,
		Text: "AUTH is not possible inside a transaction",
		When: "MAIL was accepted, and the transaction has not ended",
	})
	AuthSyntax = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: Auth,
		Text: "Syntax: AUTH mechanism and an initial response",
		When: "the command is invalid",
	})
	AuthMechanism = define(Entry{
		Code: 504, Enhanced: "5.5.4", At: Auth,
		Text: "Authentication mechanism not recognized",
		When: "the mechanism is neither PLAIN nor LOGIN",
	})
	AuthBase64 = define(Entry{
		Code: 501, Enhanced: "5.5.2", At: Auth,
		Text: "Response is not base64",
		When: "a response cannot be decoded",
	})
	AuthResponse = define(Entry{
		Code: 501, Enhanced: "5.5.2", At: Auth,
		Text: "Malformed authentication response",
		When: "a response is invalid for the mechanism (RFC 4616 §2)",
	})
	AuthCancelled = define(Entry{
		Code: 501, Enhanced: "5.7.0", At: Auth,
		Text: "Authentication cancelled",
		When: "the client has sent `*` as a response",
	})
	AuthLineTooLong = define(Entry{
		Code: 500, Enhanced: "5.5.6", At: Auth,
		Text: "Authentication exchange line is too long",
		When: "a response has more than 2,048 bytes",
	})
	AuthDenied = define(Entry{
		Code: 535, Enhanced: "5.7.8", At: Auth,
		Text: "Authentication credentials invalid",
		When: "name or password is wrong; nothing shows which one",
	})
	AuthDeniedRepeatedly = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: Auth,
		Text: "Too many failed authentications, closing connection",
		When: "the name or the password is wrong for the third time in a session",
	})
	AuthUnavailable = define(Entry{
		Code: 454, Enhanced: "4.7.0", At: Auth,
		Text: "Temporary authentication failure, try again later",
		When: "the file of users cannot be read, Dovecot does not respond, or too many clients log in at once",
	})
	AuthBlocked = define(Entry{
		Code: 454, Enhanced: "4.7.0", At: Auth,
		Text: "Too many failed authentications, try again later",
		When: "[too many attempts](configure.md#users) failed in the last 30 to 60 minutes; the password is not checked",
	})
)

// Replies to MAIL from clients that must authenticate.
var (
	AuthRequired = define(Entry{
		Code: 530, Enhanced: "5.7.0", At: MailFrom,
		Text: "Authentication required",
		When: "this listener accepts mail only after AUTH (RFC 4954 §6)",
	})
	AuthOutdated = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: MailFrom,
		Text: "Connect and authenticate again, closing connection",
		When: "the user was changed or removed since the login, or Dovecot does not confirm the password any more",
	})
	SenderDenied = define(Entry{
		Code: 553, Enhanced: "5.7.1", At: MailFrom,
		Text: "You may not send as this address",
		When: "the listener has `sender-login-check`, and the user may not send as this address",
	})
)
