package reply

// Replies to MAIL.
var (
	SenderOk = define(Entry{Code: 250, Enhanced: "2.1.0", Text: "Sender ok", At: MailFrom, When: "a transaction begins", Library: []string{"Roger, accepting mail from <"}})
	Nested   = define(Entry{Code: 503, Enhanced: "5.5.1", Text: "Nested MAIL command", At: MailFrom, When: "a transaction is open (RFC 5321 §4.1.4)"})

	TooManyMessages = define(Entry{Code: 421, Enhanced: "4.7.0", Text: "Too many messages in one session, closing connection", At: MailFrom,
		When: "the session has had `messages-per-session` transactions; the client can open another session", Limit: "messages-per-session"})
	MessageRate = define(Entry{Code: 450, Enhanced: "4.7.1", Text: "Too many messages from your address, try again later", At: MailFrom,
		When: "this IPv4 address or IPv6 /64 sends more messages than `message-rate`", Limit: "message-rate"})

	MailSyntax = define(Entry{Code: 501, Enhanced: "5.5.2", Text: "Syntax: MAIL FROM:<address> and parameters", At: MailFrom,
		When: "the command is invalid", Library: []string{"Was expecting MAIL arg syntax of FROM:<address>"}})
	MailParameters = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "Malformed parameters of MAIL", At: MailFrom,
		When: "the parameters are invalid", Library: []string{"Unable to parse MAIL ESMTP parameters"}})
	MailParameterUnknown = define(Entry{Code: 555, Enhanced: "5.5.4", Text: "Parameter of MAIL not recognized", At: MailFrom,
		When: "the parameter belongs to an extension that is not offered", Library: []string{"500 Unknown MAIL FROM argument"}})
	SizeSyntax = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "SIZE requires a number", At: MailFrom,
		When: "the value of SIZE is not a number", Library: []string{"Unable to parse SIZE as an integer"}})
	BodySyntax = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "BODY requires 7BIT or 8BITMIME", At: MailFrom,
		When: "the value of BODY is unknown (RFC 6152)", Library: []string{"Unknown BODY value"}})
	BinaryNotOffered = define(Entry{Code: 504, Enhanced: "5.6.1", Text: "BINARYMIME is not offered", At: MailFrom,
		When: "the client has sent BODY=BINARYMIME (RFC 3030 §3)", Library: []string{"BINARYMIME is not implemented"}})
	RequireTLSNotOffered = define(Entry{Code: 504, Enhanced: "5.5.4", Text: "REQUIRETLS is not offered", At: MailFrom,
		When: "the client has sent REQUIRETLS (RFC 8689), which this server cannot guarantee for the next ones", Library: []string{"REQUIRETLS is not implemented"}})
	ReturnSyntax = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "RET requires FULL or HDRS", At: MailFrom,
		When: "the value of RET is unknown (RFC 3461 §4.3)", Library: []string{"Unknown RET value"}})

	SenderSyntax = define(Entry{Code: 501, Enhanced: "5.1.7", Text: "Malformed sender address", At: MailFrom,
		When: "the address is invalid"})
	UTF8NotRequested = define(Entry{Code: 553, Enhanced: "5.6.7", Text: "Address needs SMTPUTF8, which MAIL did not ask for", At: MailFrom,
		When: "the address is not ASCII, and MAIL has no parameter SMTPUTF8 (RFC 6531 §3.4); also to RCPT"})
)

// Replies to RCPT.
var (
	RecipientOk  = define(Entry{Code: 250, Enhanced: "2.1.5", Text: "Recipient ok", At: RcptTo, When: "the recipient is accepted", Library: []string{"I'll make sure <"}})
	MAILRequired = define(Entry{Code: 503, Enhanced: "5.5.1", Text: "Send MAIL first", At: RcptTo,
		When: "no transaction is open", Library: []string{"502 Missing MAIL FROM command."}})
	RcptSyntax = define(Entry{Code: 501, Enhanced: "5.5.2", Text: "Syntax: RCPT TO:<address> and parameters", At: RcptTo,
		When: "the command is invalid", Library: []string{"Was expecting RCPT arg syntax of TO:<address>"}})
	RcptParameters = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "Malformed parameters of RCPT", At: RcptTo,
		When: "the parameters are invalid", Library: []string{"Unable to parse RCPT ESMTP parameters"}})
	RcptParameterUnknown = define(Entry{Code: 555, Enhanced: "5.5.4", Text: "Parameter of RCPT not recognized", At: RcptTo,
		When: "the parameter belongs to an extension that is not offered", Library: []string{"500 Unknown RCPT TO argument", "504 RRVS is not implemented",
			"504 DELIVERBY is not implemented", "504 MT-PRIORITY is not implemented"}})
	NotifySyntax = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "Malformed NOTIFY", At: RcptTo,
		When: "the value of NOTIFY is neither NEVER nor a list of SUCCESS, FAILURE and DELAY (RFC 3461 §4.1)", Library: []string{"Malformed NOTIFY parameter value"}})

	RecipientSyntax = define(Entry{Code: 501, Enhanced: "5.1.3", Text: "Malformed recipient address", At: RcptTo,
		When: "the address is invalid"})
	Relaying = define(Entry{Code: 550, Enhanced: "5.7.1", Text: "relaying to %s is not permitted", At: RcptTo,
		When: "the domain does not belong to the boundary, and the client may not relay"})
	RouteInAddress = define(Entry{Code: 550, Enhanced: "5.7.1", Text: "a route in the local part is not permitted", At: RcptTo,
		When: "the local part contains %, ! or @, so that the next server may relay the message to another address. The directory lists no such mailbox, alias or group, and the client may not relay"})
	NoRoute = define(Entry{Code: 451, Enhanced: "4.4.4", Text: "no route to %s: the directory has no default route", At: RcptTo,
		When: "the client may relay, but no next hop is configured"})
	NoMailbox = define(Entry{Code: 550, Enhanced: "5.1.1", Text: "no mailbox of this name", At: RcptTo,
		When: "the domain belongs to the boundary and has no such mailbox, alias or group; in a verified domain, the mailbox server has refused the recipient and accepted another one"})
	RefusedForNow = define(Entry{Code: 450, Enhanced: "4.1.1", Text: "the mailbox server refuses this recipient now; try again later", At: RcptTo,
		When: "the domain is verified, and the mailbox server refuses a recipient that it has accepted before. After an hour of refusals, the reply is 550"})
	NotVerified = define(Entry{Code: 450, Enhanced: "4.1.1", Text: "cannot find out now whether this recipient exists; try again later", At: RcptTo,
		When: "the domain is verified, and the mailbox server has not answered within two seconds, its reply was not about the recipient, or it refuses this recipient and accepts no other one. While it does not answer, known recipients are accepted"})
	Unverified = define(Entry{Code: 451, Enhanced: "4.3.2", Text: "cannot verify recipients without a connection to a quorum; try again", At: RcptTo,
		When: "this member does not know the recipient, but its directory may be out of date"})
	TooManyRecipients = define(Entry{Code: 452, Enhanced: "4.5.3", Text: "Too many recipients", At: RcptTo,
		When: "the message has `recipients-max` recipients, or it has 100 while those of all sessions use 64 MiB. The client should send the message to the others in another transaction", Limit: "recipients-max"})
	RecipientRate = define(Entry{Code: 450, Enhanced: "4.7.1", Text: "Too many recipients from your address, try again later", At: RcptTo,
		When: "this IPv4 address or IPv6 /64 sends to more recipients than `recipient-rate`", Limit: "recipient-rate"})
	UnknownRate = define(Entry{Code: 421, Enhanced: "4.7.1", Text: "Too many unknown recipients from your network, closing connection", At: RcptTo,
		When: "this IPv4 /24 or IPv6 /64 has named more recipients that do not exist than `unknown-recipient-rate`, and the transaction has no accepted recipient. Before that, the replies about such recipients are delayed by up to 30 seconds", Limit: "unknown-recipient-rate"})
	FarTooManyRecipients = define(Entry{Code: 421, Enhanced: "4.7.0", Text: "Far too many recipients, closing connection", At: RcptTo,
		When: "the client has sent ten times `recipients-max` RCPT commands in one transaction", Limit: "recipients-max"})
)
