package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// changeCA applies CAChange, with which an operator replaces the certificate authority (CA) that signs the
// certificates of the members. The exchange has three steps, so that members trust each other all the
// time:
//
//  1. Rotate: members trust the new CA as well.
//  2. Use: the new CA signs, and members renew their certificates.
//  3. Finish: members no longer trust the old CA.
//
// A step would shut out a member that has not completed the one before, so it is refused unless c.Now is
// set. A pin is the hash of the public key of a CA.
func changeCA(t *tables.Tx, c command.CAChange) command.Answer {
	b, _ := t.Boundary()
	r := b.Rotation // the exchange that is under way, or nil
	isUsableCA := c.Pin != "" && c.Pin != c.PreviousPin && len(c.CA) > 0 && len(c.CAKey) > 0
	switch {
	case b.Boundary == "":
		return command.Refuse(550, "5.5.0", "there is no boundary yet")
	case c.Op == ops.Rotate && r != nil && r.Pin == c.Pin:
		return command.Answer{} // a repeated command
	case c.Op == ops.Rotate && r != nil:
		return command.Refuse(450, "4.3.2", "an exchange of the CA is under way; see: mailraft boundary ca show")
	case c.Op == ops.Rotate && !isUsableCA:
		return command.Refuse(501, "5.5.4", "a new CA needs a certificate, a key and a pin of its own")
	case c.Op == ops.Rotate:
		b.Rotation = &tables.CARotation{
			Pin:         c.Pin,
			PreviousPin: c.PreviousPin,
			CA:          c.CA,
			CAKey:       c.CAKey,
			Since:       t.Now(),
			By:          c.By,
			Reason:      c.Reason,
		}
	case c.Op != ops.Use && c.Op != ops.Finish:
		return command.Refuse(501, "5.5.4", "unknown operation %q", c.Op)
	case r == nil || r.Pin != c.Pin:
		return command.Refuse(550, "5.5.0", "no exchange for that CA is under way")
	case c.Op == ops.Use && r.NewCASigns:
		return command.Answer{} // a repeated command
	case c.Op == ops.Finish && !r.NewCASigns:
		return command.Refuse(450, "4.3.2", "the new CA is not used yet")
	default: // Use or Finish, in the right order
		if name, ok := t.BehindCA(c.Op, r.Pin); ok && !c.Now {
			return command.Refuse(450, "4.3.2", "%s is not ready yet; see: mailraft boundary ca show", name)
		}
		if c.Op == ops.Finish {
			b.Rotation = nil
			break
		}
		// The two CAs change places. The old key is deleted, because it must not sign anything any more.
		b.CA, r.CA = r.CA, b.CA
		b.CAKey, r.CAKey = r.CAKey, nil
		r.NewCASigns, r.Since = true, t.Now()
	}
	t.PutBoundary(b)
	return command.Answer{Count: 1}
}
