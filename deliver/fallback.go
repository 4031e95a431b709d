package deliver

import (
	"slices"
	"time"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// A smart host can name a fallback, which takes its mail while we can't connect
// or log in to it. Nothing has been sent at that point, so this can't cause a
// duplicate. We never fall back after a rejection, which could get both
// accounts suspended.
//
// A delivery that finds the smart host unavailable has no outcome. Its job is
// therefore still due, and starts again as soon as the fallback's own limits
// allow. The queue's circuit breaker only opens if the fallback fails too.

const (
	// fallbackRetryInterval is how often one delivery tries the smart host again.
	// Each try can take minutes to time out, or count as a failed login.
	fallbackRetryInterval = time.Minute
	// fallbackReportPeriod limits how long the status reports a fallback when
	// there's no mail to show whether it's still needed.
	fallbackReportPeriod = time.Hour
)

// outage describes a smart host's failure while it has a fallback. The zero value
// means that the smart host is in use.
type outage struct {
	fallback directory.Addr // the fallback's address
	failedAt mail.Time      // latest failure
	retryAt  mail.Time      // when a delivery may try the smart host again
	reply    mail.Reply     // latest error
	// probingUntil is how long held mail waits for a delivery that's trying the
	// smart host again. It would otherwise be deferred with the old error.
	probingUntil mail.Time
}

// chooseHop returns the settings of the server that dest's next delivery goes
// to, as smartHost does, and whether that's the fallback. d.mu must be held.
func (d *Deliverer) chooseHop(dest Destination, now mail.Time) (hop directory.NextHop, isFallback bool) {
	hop = d.smartHost(dest)
	c := d.lookupCircuit(dest)
	if hop.Fallback == "" || c == nil || c.outage.failedAt == 0 {
		return hop, false
	}
	// Mail mustn't wait for the limits of a server that's probably still down.
	if free, _ := d.freeShare(hop); now >= c.outage.retryAt && free > 0 {
		return hop, false
	}
	return d.NextHop(hop.Fallback), true
}

// assignHop chooses the server for a flight that's starting. d.mu must be held.
func (d *Deliverer) assignHop(f *flight, now mail.Time) {
	o := &f.circuit.outage
	hop, isFallback := d.chooseHop(f.job.Destination, now)
	switch {
	case !isFallback && o.failedAt != 0:
		o.retryAt = now.Add(fallbackRetryInterval) // the others go on using the fallback
		o.probingUntil = now.Add(stallThreshold)
	case isFallback:
		f.bypassed = new(o.reply)
		if f.job.hasHeldRecipient() {
			return // see waitsForSmartHost
		}
	}
	f.hop = hop
	d.chargeRate(f, len(f.job.Recipients))
}

func (j *Job) hasHeldRecipient() bool {
	return slices.ContainsFunc(j.Recipients, func(r Recipient) bool { return r.Held })
}

// waitsForSmartHost reports whether f contacts no server, because its mail is
// held by a smart host that's unavailable.
func (f *flight) waitsForSmartHost() bool { return f.bypassed != nil && f.hop.Address == "" }

// deliverToFallback runs a with f's fallback in place of its smart host.
func deliverToFallback(t Transport, f *flight, a *Attempt) []RecipientResult {
	if f.waitsForSmartHost() {
		return uniformResults(&a.Job, RecipientResult{Reply: *f.bypassed, Down: true})
	}

	a.Destination.Addr, a.ToFallback = f.hop.Address, true
	results := t.Deliver(f.ctx, a)
	for i := range results {
		res := &results[i]
		res.viaFallback = true
		res.Rejection = mail.Reply{} // it says nothing about our account at the smart host
		switch {
		case res.Down:
			res.Reply.Text = f.bypassed.Text + "; fallback: " + res.Reply.Text
		case res.Reply.Permanent() && res.Remote != "":
			// A fallback is rarely used, so it may well be misconfigured.
			res.Reply = *mail.Replyf(451, "4.7.0", "rejected by the fallback: %s", res.Reply.String())
		}
	}
	return results
}

// Unreached reports whether the attempt failed because we couldn't connect,
// negotiate TLS or log in, so that the server hasn't seen the recipient.
func (res RecipientResult) Unreached() bool { return res.Down && res.Remote == "" }

// updateOutage records whether f has found its smart host unavailable. If so, it
// zeroes the results of the recipients that can go to the fallback. d.mu must be
// held, and f must no longer count as running.
func (d *Deliverer) updateOutage(f *flight, results []RecipientResult, now mail.Time) {
	c := f.circuit
	i := slices.IndexFunc(results, RecipientResult.Unreached)
	switch {
	case f.bypassed != nil:
		if i >= 0 {
			c.outage.retryAt = now // both are down, so each probe tries both
		}
		return
	case f.hop.Fallback == "", i < 0 && slices.ContainsFunc(results, func(res RecipientResult) bool { return res.Remote != "" }):
		c.outage = outage{}
		return
	case i < 0:
		return
	case results[i].Busy && c.running > 0 && c.outage.failedAt == 0:
		return // the server only refused an additional connection
	}

	if c.outage.failedAt == 0 {
		d.Logger.Warn("cannot use smart host, switching to its fallback",
			"destination", f.job.Destination.Key, "fallback", f.hop.Fallback, "error", results[i].Reply.String())
	}
	c.outage = outage{fallback: f.hop.Fallback, failedAt: now, retryAt: now.Add(fallbackRetryInterval), reply: results[i].Reply}
	for i, res := range results {
		if res.Unreached() {
			results[i] = RecipientResult{}
		}
	}
}

// activeFallback returns the address of the fallback that has recently been
// taking c's mail, or "" if there is none.
func (c *circuit) activeFallback(now mail.Time) directory.Addr {
	if c.isOpen() || now.Sub(c.outage.failedAt) > fallbackReportPeriod {
		return ""
	}
	return c.outage.fallback
}
