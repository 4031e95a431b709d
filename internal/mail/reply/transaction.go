package reply

// This file defines the SMTP replies to the sender and the recipients of a message. The directory lists our domains,
// mailboxes and groups. In a verified domain, the mailbox server is asked about recipients that are not listed. When
// states the condition of each reply, and goes into docs/smtp.md. See Entry for the other fields.

// Replies to MAIL.
var (
	SenderOk = define(Entry{
		Code: 250, Enhanced: "2.1.0", At: MailFrom,
		Text:    "Sender ok",
		When:    "a transaction begins",
		Library: []string{"Roger, accepting mail from <"},
	})
	Nested = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: MailFrom,
		Text: "Nested MAIL command",
		When: "a transaction is open (RFC 5321 §4.1.4)",
	})

	TooManyMessages = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: MailFrom, Limit: "messages-per-session",
		Text: "Too many messages in one session, closing connection",
		When: "the client can open another session",
	})
	MessageRate = define(Entry{
		Code: 450, Enhanced: "4.7.1", At: MailFrom, Limit: "message-rate",
		Text: "Too many messages from your address, try again later",
		When: "the client sends messages too fast",
	})

	MailSyntax = define(Entry{
		Code: 501, Enhanced: "5.5.2", At: MailFrom,
		Text:    "Syntax: MAIL FROM:<address> and parameters",
		When:    "the command is invalid",
		Library: []string{"Was expecting MAIL arg syntax of FROM:<address>"},
	})
	MailParameters = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: MailFrom,
		Text:    "Malformed parameters of MAIL",
		When:    "the parameters are invalid",
		Library: []string{"Unable to parse MAIL ESMTP parameters"},
	})
	MailParameterUnknown = define(Entry{
		Code: 555, Enhanced: "5.5.4", At: MailFrom,
		Text:    "Parameter of MAIL not recognized",
		When:    "the parameter belongs to an extension that is not offered",
		Library: []string{"500 Unknown MAIL FROM argument"},
	})
	SizeSyntax = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: MailFrom,
		Text:    "SIZE requires a number",
		When:    "the value of SIZE is not a number",
		Library: []string{"Unable to parse SIZE as an integer"},
	})
	BodySyntax = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: MailFrom,
		Text:    "BODY requires 7BIT or 8BITMIME",
		When:    "the value of BODY is unknown (RFC 6152)",
		Library: []string{"Unknown BODY value"},
	})
	BinaryNotOffered = define(Entry{
		Code: 504, Enhanced: "5.6.1", At: MailFrom,
		Text:    "BINARYMIME is not offered",
		When:    "the client has sent BODY=BINARYMIME (RFC 3030 §3)",
		Library: []string{"BINARYMIME is not implemented"},
	})
	RequireTLSNotOffered = define(Entry{
		Code: 504, Enhanced: "5.5.4", At: MailFrom,
		Text:    "REQUIRETLS is not offered",
		When:    "the client has sent REQUIRETLS (RFC 8689)",
		Library: []string{"REQUIRETLS is not implemented"},
	})
	ReturnSyntax = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: MailFrom,
		Text:    "RET requires FULL or HDRS",
		When:    "the value of RET is unknown (RFC 3461 §4.3)",
		Library: []string{"Unknown RET value"},
	})

	SenderSyntax = define(Entry{
		Code: 501, Enhanced: "5.1.7", At: MailFrom,
		Text: "Malformed sender address",
		When: "the address is invalid",
	})
	UTF8NotRequested = define(Entry{
		Code: 553, Enhanced: "5.6.7", At: MailFrom,
		Text: "Address needs SMTPUTF8, which MAIL did not ask for",
		When: "the address is not ASCII, and MAIL has no parameter SMTPUTF8 (RFC 6531 §3.4); also to RCPT",
	})
)

// Replies to RCPT.
var (
	RecipientOk = define(Entry{
		Code: 250, Enhanced: "2.1.5", At: RcptTo,
		Text:    "Recipient ok",
		When:    "the recipient is accepted",
		Library: []string{"I'll make sure <"},
	})
	MAILRequired = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: RcptTo,
		Text:    "Send MAIL first",
		When:    "no transaction is open",
		Library: []string{"502 Missing MAIL FROM command."},
	})
	RcptSyntax = define(Entry{
		Code: 501, Enhanced: "5.5.2", At: RcptTo,
		Text:    "Syntax: RCPT TO:<address> and parameters",
		When:    "the command is invalid",
		Library: []string{"Was expecting RCPT arg syntax of TO:<address>"},
	})
	RcptParameters = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: RcptTo,
		Text:    "Malformed parameters of RCPT",
		When:    "the parameters are invalid",
		Library: []string{"Unable to parse RCPT ESMTP parameters"},
	})
	RcptParameterUnknown = define(Entry{
		Code: 555, Enhanced: "5.5.4", At: RcptTo,
		Text: "Parameter of RCPT not recognized",
		When: "the parameter belongs to an extension that is not offered",
		Library: []string{
			"500 Unknown RCPT TO argument",
			"504 RRVS is not implemented",
			"504 DELIVERBY is not implemented",
			"504 MT-PRIORITY is not implemented",
		},
	})
	NotifySyntax = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: RcptTo,
		Text:    "Malformed NOTIFY",
		When:    "the value of NOTIFY is neither NEVER nor a list of SUCCESS, FAILURE and DELAY (RFC 3461 §4.1)",
		Library: []string{"Malformed NOTIFY parameter value"},
	})

	RecipientSyntax = define(Entry{
		Code: 501, Enhanced: "5.1.3", At: RcptTo,
		Text: "Malformed recipient address",
		When: "the address is invalid",
	})
	Relaying = define(Entry{
		Code: 550, Enhanced: "5.7.1", At: RcptTo,
		Text: "relaying to %s is not permitted",
		When: "the domain does not belong to the boundary, and the client may not relay",
	})
	RouteInAddress = define(Entry{
		Code: 550, Enhanced: "5.7.1", At: RcptTo,
		Text: "a route in the local part is not permitted",
		When: "the local part contains %, ! or @, the directory does not list it, and the client may not relay",
	})
	NoRoute = define(Entry{
		Code: 451, Enhanced: "4.4.4", At: RcptTo,
		Text: "no route to %s: the directory has no default route",
		When: "the client may relay, but no next hop is configured",
	})
	NoMailbox = define(Entry{
		Code: 550, Enhanced: "5.1.1", At: RcptTo,
		Text: "no mailbox of this name",
		When: "our domain has no such address, or the server of a verified domain has refused it",
	})
	RefusedForNow = define(Entry{
		Code: 450, Enhanced: "4.1.1", At: RcptTo,
		Text: "the mailbox server refuses this recipient now; try again later",
		When: "the server of a verified domain has accepted it before; after an hour, the reply is 550",
	})
	ServerRefuses = define(Entry{
		Code: 550, Enhanced: "5.2.0", At: RcptTo,
		Text: "the mailbox server refuses this recipient: %s",
		When: "the server of a verified domain refuses a new recipient twice because its mailbox is full, and accepts another one",
	})
	ServerDefers = define(Entry{
		Code: 450, Enhanced: "4.2.0", At: RcptTo,
		Text: "the mailbox server does not accept this recipient now: %s",
		When: "the server of a verified domain defers the recipient, or refuses it for a reason that may apply to all",
	})
	NotVerified = define(Entry{
		Code: 450, Enhanced: "4.1.1", At: RcptTo,
		Text: "cannot find out now whether this recipient exists; try again later",
		When: "the server of a [verified domain](configure.md#recipients-without-a-list) does not answer in time, or refuses everybody",
	})
	Unverified = define(Entry{
		Code: 451, Enhanced: "4.3.2", At: RcptTo,
		Text: "cannot verify recipients without a connection to a quorum; try again",
		When: "this member does not know the recipient, but its directory may be out of date",
	})
	TooManyRecipients = define(Entry{
		Code: 452, Enhanced: "4.5.3", At: RcptTo, Limit: "recipients-max",
		Text: "Too many recipients",
		When: "the message has `recipients-max` recipients, or it has 100 while those of all sessions use 64 MiB. The others need another transaction",
	})
	TooManyDetails = define(Entry{
		Code: 452, Enhanced: "4.5.3", At: RcptTo,
		Text: "Too many addresses of one user",
		When: "the message has ten recipients `user+detail` of this unlisted user. The others need another transaction",
	})
	RecipientRate = define(Entry{
		Code: 450, Enhanced: "4.7.1", At: RcptTo, Limit: "recipient-rate",
		Text: "Too many recipients from your address, try again later",
		When: "the client names recipients too fast",
	})
	UnknownRate = define(Entry{
		Code: 421, Enhanced: "4.7.1", At: RcptTo, Limit: "unknown-recipient-rate",
		Text: "Too many unknown recipients from your network, closing connection",
		When: "this IPv4 /24 or IPv6 /64 is above the rate, and the transaction has no accepted recipient. Before that, all replies to RCPT are delayed by up to 30 seconds",
	})
	FarTooManyRecipients = define(Entry{
		Code: 421, Enhanced: "4.7.0", At: RcptTo, Limit: "recipients-max",
		Text: "Far too many recipients, closing connection",
		When: "the client has sent ten times `recipients-max` RCPT commands in one transaction",
	})
)
