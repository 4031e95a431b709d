package fsm

import (
	"slices"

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
//
// A thief of the old CA must get nothing from the new one. So the new key has a new secret, which only the present
// members can decrypt, and no token and no API client from the time of the old CA remains.
func changeCA(t *tables.Tx, c command.CAChange) command.Answer {
	b, _ := t.Boundary()
	r := b.Rotation // the exchange that is under way, or nil
	isUsableCA := c.Pin != "" && c.Pin != c.PreviousPin && len(c.CA) > 0 && len(c.CAKey) > 0
	switch {
	case b.Boundary == "":
		return command.Refuse(550, "5.5.0", "the cluster has not been created yet")
	case c.Op == ops.Rotate && r != nil && r.Pin == c.Pin:
		return command.Answer{} // a repeated command
	case c.Op == ops.Rotate && r != nil:
		return command.Refuse(450, "4.3.2", "a CA rotation is already in progress; see: mailraft boundary ca show")
	case c.Op == ops.Rotate && !isUsableCA:
		return command.Refuse(501, "5.5.4", "a new CA requires its own certificate, key and pin")
	case c.Op == ops.Rotate:
		if a := distributeSecret(t, c.Secrets); a.Refused != nil {
			return a
		}
		t.DeleteTokens() // a member that joins from now on gets the new secret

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
		return command.Refuse(550, "5.5.0", "no rotation to that CA is in progress")
	case c.Op == ops.Use && r.NewCASigns:
		return command.Answer{} // a repeated command
	case c.Op == ops.Finish && !r.NewCASigns:
		return command.Refuse(450, "4.3.2", "the new CA is not in use yet")
	default: // Use or Finish, in the right order
		if name, ok := t.BehindCA(c.Op, r.Pin); ok && !c.Now {
			return command.Refuse(450, "4.3.2", "%s is not ready yet; see: mailraft boundary ca show", name)
		}
		if c.Op == ops.Finish {
			finishRotation(t, &b)
			break
		}
		t.DeleteTokens() // a token contains the pin of the old CA

		// The two CAs change places. The old key is deleted, because it must not sign anything any more.
		b.CA, r.CA = r.CA, b.CA
		b.CAKey, r.CAKey = r.CAKey, nil
		r.NewCASigns, r.Since = true, t.Now()
	}

	t.PutBoundary(b)
	return command.Changed
}

// distributeSecret stores the secret of a new CA in the row of each member. It refuses if a member has joined since the
// command was made, because that member could not sign certificates with the new CA.
func distributeSecret(t *tables.Tx, secrets map[string][]byte) command.Answer {
	members := slices.Collect(t.Members())
	for _, m := range members {
		if m.Retired == 0 && secrets[m.Key] == nil {
			return command.Refuse(450, "4.3.2", "%s has just joined; try again", m.Name)
		}
	}
	for _, m := range members {
		m.NewSecret = secrets[m.Key]
		t.PutMember(m)
	}
	return command.Answer{}
}

// finishRotation drops the old CA from b, and removes the API clients that have joined under it.
func finishRotation(t *tables.Tx, b *tables.Boundary) {
	pin := b.Rotation.Pin
	b.Rotation = nil
	if b.Theft != nil && b.Theft.KnownPin != pin { // the thief does not have the key of the new CA
		b.Theft = nil
	}
	for _, peer := range slices.Collect(t.Peers()) {
		if peer.SigningCA != pin {
			removePeer(t, peer)
		}
	}
}
