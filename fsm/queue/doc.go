// Package queue applies the commands that concern a message from its acceptance to the
// last outcome of its deliveries. It also chooses the primary server, which delivers the
// message, and the shadow server, which takes over if the primary server fails.
//
// The files, in the order in which a message meets them:
//
//   - accept.go: a submission becomes a message. submission.go remembers the answer.
//   - shadow.go: the choice of the shadow server.
//   - expand.go: recipients of large groups are added piece by piece.
//   - report.go: outcomes of deliveries are recorded, until the message is finished.
//   - notices.go: the sender is notified of success and delay.
//   - poison.go: messages that repeatedly crash members are not tried any more.
//   - reroute.go: queued messages follow changes of the directory, which says where each address belongs.
//   - operator.go, bounce.go, redirect.go: operators change queued messages.
//   - takeover.go, protect.go: messages of a failed member get other servers.
//   - drain.go, holders.go: all mail of a drained or removed member moves elsewhere.
//   - lostcontent.go: no member has the content of a message.
//   - resubmission.go: mail that is sent again updates the counts of its request.
//
// Package safetynet decides which finished messages are sent again, and creates new
// messages for that.
package queue
