package tables

// A resubmit request sends delivered mail again by creating new messages, its resubmissions. Its counts
// show the progress, and decide when it is complete. No command updates them: Save compares what a
// resubmission contributes before and after each change, so the counts are right whichever command has
// changed the message.

// outcomes are the numbers that a resubmission contributes to its request; see RequestCounts.
type outcomes struct {
	messages, expanding int // 0 or 1
	bytes               int64

	sent, delivered, duplicates, missing, failed, deferred int // recipients
}

// outcomes returns the zero value for a message that is no resubmission.
func (m *Message) outcomes() (o outcomes) {
	if m.Request == 0 {
		return o
	}
	if m.Status == StatusExpanding {
		o.expanding = 1
	}
	if len(m.Recipients) > 0 {
		o.messages = 1
		o.bytes = m.Content.Size
		o.sent = len(m.Recipients)
	}
	for i := range m.Recipients {
		switch rc := &m.Recipients[i]; rc.State {
		case Pending:
			if rc.Attempts > 0 {
				o.deferred++
			}
		case Delivered:
			o.delivered++
			if rc.Duplicate {
				o.duplicates++
			}
			if rc.Missing {
				o.missing++
			}
		default: // given up, or deleted by an operator
			o.failed++
		}
	}
	return o
}

// countOutcomes changes the counts of a message's request by the difference between
// its outcomes now and before.
func (t *Tx) countOutcomes(m *Message, before outcomes) {
	now := m.outcomes()
	if now == before {
		return
	}
	r := t.EditRequest(m.Request)
	if r == nil {
		return
	}
	r.Expanding += now.expanding - before.expanding
	c := &r.Counts
	c.Messages += now.messages - before.messages
	c.Bytes += now.bytes - before.bytes
	c.Sent += now.sent - before.sent
	c.Delivered += now.delivered - before.delivered
	c.Duplicates += now.duplicates - before.duplicates
	c.Missing += now.missing - before.missing
	c.Failed += now.failed - before.failed
	c.Deferred += now.deferred - before.deferred
}
