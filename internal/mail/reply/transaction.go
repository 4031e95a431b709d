package reply

// This file defines the SMTP replies to the sender and the recipients of a message. The directory lists our domains,
// mailboxes and groups. In a verified domain, the mailbox server is asked about recipients that are not listed.

// Replies to MAIL.
var (

	// SenderOk is sent when a transaction begins.
	SenderOk = define(MailFrom, 250, "2.1.0", "Sender ok").replacing("Roger, accepting mail from <")

	// Nested is sent when a transaction is open (RFC 5321 §4.1.4).
	Nested = define(MailFrom, 503, "5.5.1", "Nested MAIL command")

	// TooManyMessages is sent when the client can open another session.
	TooManyMessages = define(MailFrom, 421, "4.7.0", "Too many messages in one session, closing connection").
			enforcing("messages-per-session")

	// MessageRate is sent when the client sends messages too fast.
	MessageRate = define(MailFrom, 450, "4.7.1", "Too many messages from your address, try again later").enforcing("message-rate")

	// MailSyntax is sent when the command is invalid.
	MailSyntax = define(MailFrom, 501, "5.5.2", "Syntax: MAIL FROM:<address> and parameters").
			replacing("Was expecting MAIL arg syntax of FROM:<address>")

	// MailParameters is sent when the parameters are invalid.
	MailParameters = define(MailFrom, 501, "5.5.4", "Malformed parameters of MAIL").
			replacing("Unable to parse MAIL ESMTP parameters")

	// MailParameterUnknown is sent when the parameter belongs to an extension that is not offered.
	MailParameterUnknown = define(MailFrom, 555, "5.5.4", "Parameter of MAIL not recognized").
				replacing("500 Unknown MAIL FROM argument")

	// SizeSyntax is sent when the value of SIZE is not a number.
	SizeSyntax = define(MailFrom, 501, "5.5.4", "SIZE requires a number").replacing("Unable to parse SIZE as an integer")

	// BodySyntax is sent when the value of BODY is unknown (RFC 6152).
	BodySyntax = define(MailFrom, 501, "5.5.4", "BODY requires 7BIT or 8BITMIME").replacing("Unknown BODY value")

	// BinaryNotOffered is sent when the client has sent BODY=BINARYMIME (RFC 3030 §3).
	BinaryNotOffered = define(MailFrom, 504, "5.6.1", "BINARYMIME is not offered").replacing("BINARYMIME is not implemented")

	// RequireTLSNotOffered is sent when the client has sent REQUIRETLS (RFC 8689).
	RequireTLSNotOffered = define(MailFrom, 504, "5.5.4", "REQUIRETLS is not offered").replacing("REQUIRETLS is not implemented")

	// ReturnSyntax is sent when the value of RET is unknown (RFC 3461 §4.3).
	ReturnSyntax = define(MailFrom, 501, "5.5.4", "RET requires FULL or HDRS").replacing("Unknown RET value")

	// SenderSyntax is sent when the address is invalid.
	SenderSyntax = define(MailFrom, 501, "5.1.7", "Malformed sender address")

	// UTF8NotRequested is sent when the address is not ASCII, and MAIL has no parameter SMTPUTF8 (RFC 6531 §3.4); also to RCPT.
	UTF8NotRequested = define(MailFrom, 553, "5.6.7", "Address needs SMTPUTF8, which MAIL did not ask for")
)

// Replies to RCPT.
var (

	// RecipientOk is sent when the recipient is accepted.
	RecipientOk = define(RcptTo, 250, "2.1.5", "Recipient ok").replacing("I'll make sure <")

	// MAILRequired is sent when no transaction is open.
	MAILRequired = define(RcptTo, 503, "5.5.1", "Send MAIL first").replacing("502 Missing MAIL FROM command.")

	// RcptSyntax is sent when the command is invalid.
	RcptSyntax = define(RcptTo, 501, "5.5.2", "Syntax: RCPT TO:<address> and parameters").
			replacing("Was expecting RCPT arg syntax of TO:<address>")

	// RcptParameters is sent when the parameters are invalid.
	RcptParameters = define(RcptTo, 501, "5.5.4", "Malformed parameters of RCPT").replacing("Unable to parse RCPT ESMTP parameters")

	// RcptParameterUnknown is sent when the parameter belongs to an extension that is not offered.
	RcptParameterUnknown = define(RcptTo, 555, "5.5.4", "Parameter of RCPT not recognized").
				replacing("500 Unknown RCPT TO argument").
				replacing("504 RRVS is not implemented").
				replacing("504 DELIVERBY is not implemented").
				replacing("504 MT-PRIORITY is not implemented")

	// NotifySyntax is sent when the value of NOTIFY is neither NEVER nor a list of SUCCESS, FAILURE and DELAY (RFC 3461 §4.1).
	NotifySyntax = define(RcptTo, 501, "5.5.4", "Malformed NOTIFY").replacing("Malformed NOTIFY parameter value")

	// RecipientSyntax is sent when the address is invalid.
	RecipientSyntax = define(RcptTo, 501, "5.1.3", "Malformed recipient address")

	// Relaying is sent when the domain does not belong to the boundary, and the client may not relay.
	Relaying = define(RcptTo, 550, "5.7.1", "relaying to %s is not permitted")

	// RouteInAddress is sent when the local part contains %, ! or @, the directory does not list it, and the client may not relay.
	RouteInAddress = define(RcptTo, 550, "5.7.1", "a route in the local part is not permitted")

	// NoRoute is sent when the client may relay, but no next hop is configured.
	NoRoute = define(RcptTo, 451, "4.4.4", "no route to %s: the directory has no default route")

	// NoMailbox is sent when our domain has no such address, or the server of a verified domain has refused it.
	NoMailbox = define(RcptTo, 550, "5.1.1", "no mailbox of this name")

	// RefusedForNow is sent when the server of a verified domain has accepted it before; after an hour, the reply is 550.
	RefusedForNow = define(RcptTo, 450, "4.1.1", "the mailbox server refuses this recipient now; try again later")

	// ServerRefuses is sent when the server of a verified domain refuses a new recipient twice because its mailbox is full, and
	// accepts another one.
	ServerRefuses = define(RcptTo, 550, "5.2.0", "the mailbox server refuses this recipient: %s")

	// ServerDefers is sent when the server of a verified domain defers the recipient, or refuses it for a reason that may apply to
	// all.
	ServerDefers = define(RcptTo, 450, "4.2.0", "the mailbox server does not accept this recipient now: %s")

	// NotVerified is sent when the server of a [verified domain](configuration.md#recipients-without-a-list) does not answer in time, or
	// refuses everybody.
	NotVerified = define(RcptTo, 450, "4.1.1", "cannot find out now whether this recipient exists; try again later")

	// Unverified is sent when this member does not know the recipient, but its directory may be out of date.
	Unverified = define(RcptTo, 451, "4.3.2", "cannot verify recipients without a connection to a quorum; try again")

	// TooManyRecipients is sent when the message has `recipients-max` recipients, or it has 100 while those of all sessions use 64
	// MiB. The others need another transaction.
	TooManyRecipients = define(RcptTo, 452, "4.5.3", "Too many recipients").enforcing("recipients-max")

	// TooManyDetails is sent when the message has ten recipients `user+detail` of this unlisted user. The others need another
	// transaction.
	TooManyDetails = define(RcptTo, 452, "4.5.3", "Too many addresses of one user")

	// RecipientRate is sent when the client names recipients too fast.
	RecipientRate = define(RcptTo, 450, "4.7.1", "Too many recipients from your address, try again later").
			enforcing("recipient-rate")

	// UnknownRate is sent when this IPv4 /24 or IPv6 /64 is above the rate, and the transaction has no accepted recipient. Before
	// that, all replies to RCPT are delayed by up to 30 seconds.
	UnknownRate = define(RcptTo, 421, "4.7.1", "Too many unknown recipients from your network, closing connection").
			enforcing("unknown-recipient-rate")

	// FarTooManyRecipients is sent when the client has sent ten times `recipients-max` RCPT commands in one transaction.
	FarTooManyRecipients = define(RcptTo, 421, "4.7.0", "Far too many recipients, closing connection").enforcing("recipients-max")
)
