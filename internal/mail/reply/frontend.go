package reply

// Replies of a front end.
var (
	NoMember = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "no server accepts mail now; try again later", At: Connect,
		When: "no member behind this front end accepts mail; also to MAIL"})
	Drained = define(Entry{Code: 421, Enhanced: "4.3.2", Text: "this front end is being drained; try another server", At: Connect,
		When: "an administrator drains the front end; also to MAIL"})
	MemberRefused = define(Entry{Code: 451, Enhanced: "4.3.0", Text: "unexpected reply from the mail server behind this front end; try again", At: RcptTo,
		When: "a member does not accept transactions from this front end; the reason is in the member's log"})
	MemberLost = define(Entry{Code: 451, Enhanced: "4.4.2", Text: "connection to the mail server behind this front end lost; send the message again", At: Message,
		When: "the connection to the member was lost in the transaction, and the message was not accepted; also to RCPT and DATA"})
)

// Replies of a member to a front end.
var (
	ClientOk = define(Entry{Code: 250, Enhanced: "2.0.0", Text: "Client attributes accepted", At: Other,
		When: "XCLIENT: a front end has described the client of the next transaction"})
	ClientSyntax = define(Entry{Code: 501, Enhanced: "5.5.4", Text: "Malformed attributes of a client", At: Other,
		When: "XCLIENT: the description is invalid"})
	ClientOrder = define(Entry{Code: 503, Enhanced: "5.5.1", Text: "A transaction is open", At: Other,
		When: "XCLIENT: the previous transaction has not ended"})
	SubmissionID = define(Entry{Code: 250, Enhanced: "2.0.0", Text: "submission %s", At: Chunk,
		When: "the first chunk came from a front end. It can ask for the result with this id if the connection is lost"})
)
