package reply

// Replies to the envelope commands. Recipients are looked up in the directory.
// For a verified domain, we check unlisted recipients with the mailbox server.

// Replies to MAIL.
var (
	// SenderOk is sent when the sender is accepted, starting a transaction.
	SenderOk = define(MailFrom, 250, "2.1.0", "Sender ok").replacingGoSMTP("Roger, accepting mail from <")

	// Nested is sent when a transaction is already in progress (RFC 5321 §4.1.4).
	Nested = define(MailFrom, 503, "5.5.1", "Nested MAIL command")

	// TooManyMessages is sent when the session has reached its message limit. The
	// client can reconnect to send more.
	TooManyMessages = define(MailFrom, 421, "4.7.0", "Too many messages in one session, closing connection").
			enforcingSetting("messages-per-session")

	// MessageRate is sent when the client exceeds its message rate limit.
	MessageRate = define(MailFrom, 450, "4.7.1", "Too many messages from your address, try again later").enforcingSetting("message-rate")

	// MailSyntax is sent when the command is malformed.
	MailSyntax = define(MailFrom, 501, "5.5.2", "Syntax: MAIL FROM:<address> [parameters]").
			replacingGoSMTP("Was expecting MAIL arg syntax of FROM:<address>")

	// MailParameters is sent when the ESMTP parameters can't be parsed.
	MailParameters = define(MailFrom, 501, "5.5.4", "Malformed MAIL parameters").
			replacingGoSMTP("Unable to parse MAIL ESMTP parameters")

	// MailParameterUnknown is sent when a parameter belongs to an unsupported
	// extension.
	MailParameterUnknown = define(MailFrom, 555, "5.5.4", "MAIL parameter not recognized").
				replacingGoSMTP("500 Unknown MAIL FROM argument").
				replacingGoSMTP("504 DELIVERBY is not implemented").
				replacingGoSMTP("504 MT-PRIORITY is not implemented")

	// SizeSyntax is sent when the SIZE value isn't a number.
	SizeSyntax = define(MailFrom, 501, "5.5.4", "SIZE requires a number").replacingGoSMTP("Unable to parse SIZE as an integer")

	// BodySyntax is sent when the BODY value isn't recognized (RFC 6152).
	BodySyntax = define(MailFrom, 501, "5.5.4", "BODY requires 7BIT or 8BITMIME").replacingGoSMTP("Unknown BODY value")

	// BinaryNotOffered is sent when the client requests BODY=BINARYMIME (RFC 3030 §3).
	BinaryNotOffered = define(MailFrom, 504, "5.6.1", "BINARYMIME not supported").replacingGoSMTP("BINARYMIME is not implemented")

	// RequireTLSNotOffered is sent when the client requests REQUIRETLS (RFC 8689).
	RequireTLSNotOffered = define(MailFrom, 504, "5.5.4", "REQUIRETLS not supported").replacingGoSMTP("REQUIRETLS is not implemented")

	// ReturnSyntax is sent when the RET value isn't recognized (RFC 3461 §4.3).
	ReturnSyntax = define(MailFrom, 501, "5.5.4", "RET requires FULL or HDRS").replacingGoSMTP("Unknown RET value")

	// SenderSyntax is sent when the address is invalid.
	SenderSyntax = define(MailFrom, 501, "5.1.7", "Malformed sender address")

	// UTF8NotRequested is sent when the client uses a non-ASCII address without
	// specifying SMTPUTF8 in MAIL (RFC 6531 §3.4). Also applies to RCPT.
	UTF8NotRequested = define(MailFrom, 553, "5.6.7", "Non-ASCII address requires SMTPUTF8")
)

// Replies to RCPT.
var (
	// RecipientOk is sent when the recipient is accepted.
	RecipientOk = define(RcptTo, 250, "2.1.5", "Recipient ok").replacingGoSMTP("I'll make sure <")

	// MAILRequired is sent when no transaction is in progress.
	MAILRequired = define(RcptTo, 503, "5.5.1", "Send MAIL first").replacingGoSMTP("502 Missing MAIL FROM command.")

	// RcptSyntax is sent when the command is malformed.
	RcptSyntax = define(RcptTo, 501, "5.5.2", "Syntax: RCPT TO:<address> [parameters]").
			replacingGoSMTP("Was expecting RCPT arg syntax of TO:<address>")

	// RcptParameters is sent when the ESMTP parameters can't be parsed.
	RcptParameters = define(RcptTo, 501, "5.5.4", "Malformed RCPT parameters").replacingGoSMTP("Unable to parse RCPT ESMTP parameters")

	// RcptParameterUnknown is sent when a parameter belongs to an unsupported
	// extension.
	RcptParameterUnknown = define(RcptTo, 555, "5.5.4", "RCPT parameter not recognized").
				replacingGoSMTP("500 Unknown RCPT TO argument").
				replacingGoSMTP("504 RRVS is not implemented")

	// NotifySyntax is sent when the NOTIFY value isn't NEVER or a combination of
	// SUCCESS, FAILURE and DELAY (RFC 3461 §4.1).
	NotifySyntax = define(RcptTo, 501, "5.5.4", "Malformed NOTIFY").replacingGoSMTP("Malformed NOTIFY parameter value")

	// RecipientSyntax is sent when the address is invalid.
	RecipientSyntax = define(RcptTo, 501, "5.1.3", "Malformed recipient address")

	// Relaying is sent when the cluster doesn't handle the domain and the client isn't
	// allowed to relay.
	Relaying = define(RcptTo, 550, "5.7.1", "Relaying to %s is not permitted")

	// RouteInAddress is sent when a client that isn't allowed to relay uses %, ! or @
	// in the local part of an address that isn't in the directory.
	RouteInAddress = define(RcptTo, 550, "5.7.1", "Sender-specified routing is not permitted")

	// NoDomains is sent when the directory has no domains at all, so that senders
	// keep their mail until a new cluster is configured.
	NoDomains = define(RcptTo, 451, "4.3.5", "No domains are configured yet")

	// NoRoute is sent when the client is allowed to relay, but no next hop is
	// configured.
	NoRoute = define(RcptTo, 451, "4.4.4", "No route to %s: no default route configured")

	// RecipientDenied is sent when the client's application has a list of
	// recipients, and the address isn't on it.
	RecipientDenied = define(RcptTo, 550, "5.7.1", "Application %s may not send to this address")

	// NoMailbox is sent when the address doesn't exist in a local domain, or a
	// verified domain's mailbox server rejects it.
	NoMailbox = define(RcptTo, 550, "5.1.1", "No such mailbox")

	// RejectedForNow is sent when a verified domain's mailbox server rejects a
	// recipient it previously accepted. After an hour, the reply changes to 550.
	RejectedForNow = define(RcptTo, 450, "4.1.1", "Recipient currently rejected by mailbox server, try again later")

	// ServerRejects is sent when a verified domain's mailbox server rejects a
	// new recipient because the mailbox is full, or can't handle a non-ASCII
	// name. To rule out a problem with the whole server, it must accept another
	// recipient and then reject this one again.
	ServerRejects = define(RcptTo, 550, "5.2.0", "Recipient rejected by mailbox server: %s")

	// ServerDefers is sent when a verified domain's mailbox server defers the
	// recipient, or rejects it for a reason that could affect all recipients.
	ServerDefers = define(RcptTo, 450, "4.2.0", "Recipient deferred by mailbox server: %s")

	// NotVerified is sent when the mailbox server for a
	// [verified domain](../queue/recipients.md#recipient-verification) times out or is
	// rejecting all recipients.
	NotVerified = define(RcptTo, 450, "4.1.1", "Recipient verification unavailable, try again later")

	// DirectoryStale is sent when the recipient is unknown, but this member's
	// copy of the directory may be out of date.
	DirectoryStale = define(RcptTo, 451, "4.3.2", "Cannot verify recipients without a quorum, try again later")

	// TooManyRecipients is sent when the message already has `recipients-max`
	// recipients. The limit drops to 100 once recipients take up 64 MiB of
	// memory across all sessions. The client must send the rest in another
	// transaction.
	TooManyRecipients = define(RcptTo, 452, "4.5.3", "Too many recipients").enforcingSetting("recipients-max")

	// TooManyDetails is sent when the message already has ten `user+detail` recipients
	// for a user who isn't in the directory. The client must send the rest in another
	// transaction.
	TooManyDetails = define(RcptTo, 452, "4.5.3", "Too many subaddresses for one user")

	// RecipientRate is sent when the client exceeds its recipient rate limit.
	RecipientRate = define(RcptTo, 450, "4.7.1", "Too many recipients from your address, try again later").
			enforcingSetting("recipient-rate")

	// UnknownRate is sent when the client's network (IPv4 /24 or IPv6 /64) exceeds the
	// rate limit for unknown recipients and no recipient has been accepted in this
	// transaction. Before it comes to that, all RCPT replies are delayed by up to 30
	// seconds.
	UnknownRate = define(RcptTo, 421, "4.7.1", "Too many unknown recipients from your network, closing connection").
			enforcingSetting("unknown-recipient-rate")

	// FarTooManyRecipients is sent when the number of RCPT commands in one transaction
	// exceeds ten times `recipients-max`.
	FarTooManyRecipients = define(RcptTo, 421, "4.7.0", "Far too many recipients, closing connection").enforcingSetting("recipients-max")
)
