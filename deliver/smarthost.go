package deliver

import (
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// A provider rejects all mail with a 5xx reply once an account is suspended or
// has reached its daily limit. The bounces often take the same route, so nobody
// would get them. This file tells such rejections from those of a single
// recipient or message, and holds the mail in the queue instead.

// These statuses (RFC 3463) must match exactly, because Microsoft reports account
// limits as 5.1.90 and 5.2.0.
var (
	// addressStatuses blame the recipient's address.
	addressStatuses = []string{"5.1.1", "5.1.2", "5.1.3", "5.1.5", "5.1.6", "5.1.10"}
	// sizeStatuses blame the message's size.
	sizeStatuses = []string{"5.2.3", "5.3.4"}
	// mailboxStatuses, at RCPT, usually mean a disabled or full mailbox.
	mailboxStatuses = []string{"5.2.1", mailboxFull}
	// vagueStatuses, including none at all, are given at RCPT both for an unknown
	// mailbox and for a blocked account.
	vagueStatuses = []string{"", "5.0.0", "5.1.0", "5.1.4", "5.4.1", "5.4.4", "5.5.0"}
	// quotaStatuses are Google's and Microsoft's sending limits. Unlike other
	// rejections, an outsider can't provoke them with a message's content.
	quotaStatuses = []string{"5.4.5", "5.1.90", "5.7.233"}
)

const mailboxFull = "5.2.2"

// MayConcernAccount reports whether res has a Rejection that doesn't clearly blame
// the recipient's address, or the message's size or form.
func (res RecipientResult) MayConcernAccount() bool {
	r := res.Rejection
	isTooLarge := slices.Contains(sizeStatuses, r.Enhanced) || res.AfterContent && r.Code == 552 && r.Enhanced == ""
	isMalformed := strings.HasPrefix(r.Enhanced, "5.6.")
	return r.Permanent() && !slices.Contains(addressStatuses, r.Enhanced) && !isTooLarge && !isMalformed
}

// mayRejectAddress reports whether r, the reply in res, could mean that the
// recipient's mailbox is unknown, disabled or full.
func mayRejectAddress(res RecipientResult, r mail.Reply) bool {
	isPlausible := slices.Contains(mailboxStatuses, r.Enhanced) || slices.Contains(vagueStatuses, r.Enhanced)
	isForRecipient := res.Remote != "" && !res.RejectsMessage
	return r.Permanent() && (slices.Contains(addressStatuses, r.Enhanced) || isPlausible && isForRecipient)
}

// Holds reports whether j can stay queued after the Rejection in res.
func (j *Job) Holds(res RecipientResult) bool {
	r := res.Rejection
	switch {
	case j.IsDSN && j.IsOwn && j.ToSmartHost: // a bounce is the last chance to tell anyone
		return r.Permanent() && !slices.Contains(addressStatuses, r.Enhanced)
	case !res.MayConcernAccount():
		return false
	case j.RetryRejected && !j.NullSender: // some providers never accept the null sender
		return true
	case !j.ToSmartHost || !j.BounceIsBlocked:
		return false
	case res.AfterContent && r.Code == 552 && r.Enhanced == "5.7.0": // Google's reply for a forbidden attachment
		return false
	}
	// Spam that we forward must not pile up in the queue, so an outsider's mail
	// needs better evidence that the account is at fault.
	return j.IsOwn || j.Outlook.RejectsAll || slices.Contains(quotaStatuses, r.Enhanced)
}

// holdRejected turns the rejections that j holds into deferrals.
//
// A reply that may only mean "unknown recipient" isn't held once we've seen the
// server accept other mail, in this attempt or since the previous one. Asking it
// with a callout instead would look like address harvesting. That could be
// mistaken, so it doesn't apply to a DSN, whose failure nobody would notice.
func holdRejected(j *Job, results []RecipientResult) {
	anyAccepted := slices.ContainsFunc(results, func(res RecipientResult) bool { return res.Reply.Code/100 == 2 })
	for i := range results {
		res := &results[i]
		isServerWorking := anyAccepted || j.Recipients[i].Held && j.Outlook.HasWorked
		isUnknown := isServerWorking && mayRejectAddress(*res, res.Rejection) && !j.RetryRejected && !j.IsDSN
		if j.Holds(*res) && !isUnknown {
			res.Reply = *mail.Replyf(451, "4.7.0", "held after rejection: %s", res.Rejection.String())
			res.held = true
		}
	}
}

// rejectsAddress returns mail.Outcome.RejectsAddress for a result of j.
func rejectsAddress(j *Job, res RecipientResult) bool {
	switch status := res.Reply.Enhanced; {
	case res.held: // so this is its last attempt
		return j.IsDSN && j.Outlook.HasWorked && mayRejectAddress(res, res.Rejection)
	case j.IsDSN:
		return mayRejectAddress(res, res.Reply)
	case res.RejectsMessage, status == mailboxFull, j.Outlook.RejectsAll && !slices.Contains(addressStatuses, status):
		return false
	}
	return mayRejectAddress(res, res.Reply)
}

// blameOf returns what res says about our account at j's smart host. It only
// blames one recipient of each message, so that it takes several messages to
// raise a warning.
func blameOf(j *Job, r Recipient, res RecipientResult) mail.Blame {
	status := res.Rejection.Enhanced
	mayBeSpam := res.AfterContent && (status == "" || strings.HasPrefix(status, "5.7.")) && !slices.Contains(quotaStatuses, status)
	switch {
	case !j.ToSmartHost || j.NullSender || !r.IsFirst || !res.MayConcernAccount() || mayBeSpam && !j.IsOwn:
		return 0
	case !mayRejectAddress(res, res.Rejection):
		return mail.BlameAccount
	case slices.Contains(mailboxStatuses, status): // one full mailbox can reject any number of messages
		return 0
	}
	return mail.BlameUnclear
}

// outlastsExpiry reports whether j must stay queued however old it is, given an
// attempt's results. If its whole destination is failing and its bounce is
// blocked too, expiring it would only lose it.
func outlastsExpiry(j *Job, results []RecipientResult) bool {
	switch {
	case !j.BounceIsBlocked:
		return false
	case j.Outlook.IsStalled || j.Outlook.RejectsAll || slices.ContainsFunc(results, RecipientResult.Unreached):
		return true
	}

	// Our own mailbox servers' replies are reliable enough to tell a problem with
	// the server, or with its user database, from one with a mailbox.
	blamesServer := func(res RecipientResult) bool { return res.Down || res.BlamesServer() || res.RejectionDoubt.Since != 0 }
	return j.Destination.Database != "" && !j.Outlook.HasWorked && slices.ContainsFunc(results, blamesServer)
}
