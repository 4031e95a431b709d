package reply

// This file defines the SMTP replies that concern a front end: a process that stores no mail, but talks
// to clients and hands each transaction over to a member.
// When states the condition of each reply, and goes into docs/smtp.md. See Entry for the other fields.

// Replies of a front end.
var (
	NoMember = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Connect,
		Text: "no server accepts mail now; try again later",
		When: "no member behind this front end accepts mail; also to MAIL",
	})
	Drained = define(Entry{
		Code: 421, Enhanced: "4.3.2", At: Connect,
		Text: "this front end is being drained; try another server",
		When: "an administrator drains the front end; also to MAIL",
	})
	MemberRefused = define(Entry{
		Code: 451, Enhanced: "4.3.0", At: RcptTo,
		Text: "unexpected reply from the mail server behind this front end; try again",
		When: "a member does not accept transactions from this front end; the reason is in the member's log",
	})
	MemberLost = define(Entry{
		Code: 451, Enhanced: "4.4.2", At: Message,
		Text: "connection to the mail server behind this front end lost; send the message again",
		When: "the connection to the member was lost in the transaction, and the message was not accepted; also to RCPT and DATA",
	})
)

// Replies of a member to a front end.
var (
	ClientOk = define(Entry{
		Code: 250, Enhanced: "2.0.0", At: Other,
		Text: "Client attributes accepted",
		When: "XCLIENT: a front end has described the client of the next transaction",
	})
	ClientSyntax = define(Entry{
		Code: 501, Enhanced: "5.5.4", At: Other,
		Text: "Malformed attributes of a client",
		When: "XCLIENT: the description is invalid",
	})
	ClientOrder = define(Entry{
		Code: 503, Enhanced: "5.5.1", At: Other,
		Text: "A transaction is open",
		When: "XCLIENT: the previous transaction has not ended",
	})
	SubmissionID = define(Entry{
		Code: 250, Enhanced: "2.0.0", At: Chunk,
		Text: "submission %s",
		When: "the first chunk came from a front end. It can ask for the result with this id if the connection is lost",
	})
)
