package remote

import (
	"mailraft/deliver"
	"mailraft/internal/mail"
)

// We normally close a connection after a refusal, and retry on a new one if an
// earlier message may be to blame. When a provider is throttling our account,
// that would mean a login for every attempt, and providers block accounts that
// log in too often.
//
// So we keep a logged-in session if its first transaction is refused, and take
// the same refusal at face value when it's repeated there. This only applies to
// refusals that leave the mail queued, so a broken session can't bounce mail.
//
// Once a session has taken a message, a refusal may also mean that it won't take
// any more. We can't simply reconnect to find out, because throttling alternates
// between accepting and refusing. See looksLikeThrottling.

// maxThrottledRun is how many refusals in a row we put down to throttling, unless
// the session has been refused from the start.
const maxThrottledRun = 10

// usesAccount reports whether the session is logged in to a next hop.
func (d *delivery) usesAccount() bool {
	return d.target.settings.Credential != "" && !d.isMailboxServer()
}

// refusalCodes returns the codes of the reply in err, if the rule above applies
// to it. It omits the text, which often has a timestamp or an ID.
func (d *delivery) refusalCodes(err error) (codes mail.Reply, ok bool) {
	r, replied := serverReply(err)
	if !replied || !d.usesAccount() || isClosing(r) || deliver.IsConnectionLimit(r) || isOutOfSync(err) {
		return codes, false
	}
	softened := softenRejection(r, d.target)
	isHeld := d.attempt.Holds(deliver.RecipientResult{Rejection: r, AfterContent: true}) // the stage at which the least is held
	staysQueued := softened.Temporary() || requiresAuthOrTLS(r) || isHeld
	return mail.Reply{Code: r.Code, Enhanced: r.Enhanced}, staysQueued
}

// recordAccountRefusal must be called with the result of each command.
func (d *delivery) recordAccountRefusal(err error) {
	if codes, ok := d.refusalCodes(err); ok && !d.sessionReused {
		d.firstRefusal = codes
	}
}

// isAccountRefusal reports whether a new session would probably get err too.
func (d *delivery) isAccountRefusal(err error) bool {
	codes, ok := d.refusalCodes(err)
	return ok && codes == d.firstRefusal && (d.lastAccepted == 0 || d.looksLikeThrottling(err))
}

// isWorthKeeping reports whether to keep the session after err, to save a login.
func (d *delivery) isWorthKeeping(err error) bool {
	_, ok := d.refusalCodes(err)
	return ok && (d.isAccountRefusal(err) || d.looksLikeThrottling(err))
}

// looksLikeThrottling reports whether the session is likely to take mail again
// after the refusal err.
func (d *delivery) looksLikeThrottling(err error) bool {
	r, _ := serverReply(err)
	return !mayBeDueToReuse(r) && d.transactions-d.lastAccepted <= maxThrottledRun
}

// mayBlameReuse reports whether an earlier transaction could have caused err.
func (d *delivery) mayBlameReuse(err error) bool { return d.sessionReused && !d.isAccountRefusal(err) }

// isThrottling reports whether err is a smart host's 421 that no earlier
// transaction can have caused. Reconnecting would only get the same reply.
func (d *delivery) isThrottling(err error) bool {
	r, _ := serverReply(err)
	return d.attempt.ToSmartHost && isClosing(r) && !d.sessionReused
}
