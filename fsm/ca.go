package fsm

import (
	"slices"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// changeCA applies CAChange, one step in replacing the CA. Rotation takes three
// steps so that members never stop trusting each other:
//
//  1. Rotate: members trust the new CA alongside the old one.
//  2. Use: the new CA starts signing, and members renew their certificates.
//  3. Finish: members stop trusting the old CA.
//
// Use and Finish are rejected if they would lock out a member that hasn't
// completed the previous step, unless c.SkipWait is set.
//
// A CA's key is stored encrypted with a secret that the members share. An
// attacker may have the old key and secret, so the new key (c.CAKey) comes with
// a new secret, which is encrypted separately for each current member
// (c.Secrets).
func changeCA(t *tables.Tx, c command.CAChange) command.Result {
	b, _ := t.Boundary()
	r := b.Rotation // nil unless a rotation is in progress
	isUsableCA := c.Pin != "" && c.Pin != c.PreviousPin && len(c.CA) > 0 && len(c.CAKey) > 0
	switch {
	// b.Boundary is the cluster's ID.
	case b.Boundary == "":
		return command.Reject(550, "5.5.0", "the cluster has not been created yet")
	case c.Op == ops.Rotate && r != nil && r.Pin == c.Pin:
		return command.Result{} // duplicate command
	case c.Op == ops.Rotate && r != nil:
		return command.Reject(450, "4.3.2", "a CA rotation is already in progress; see: mailraft boundary ca show")
	case c.Op == ops.Rotate && !isUsableCA:
		return command.Reject(501, "5.5.4", "a new CA requires its own certificate, key and pin")
	case c.Op == ops.Rotate:
		if res := distributeSecret(t, c.Secrets); res.Rejected != nil {
			return res
		}
		t.DeleteTokens() // an attacker could join with an old token and be given the new secret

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
		return command.Reject(501, "5.5.4", "unknown operation %q", c.Op)
	case r == nil || r.Pin != c.Pin:
		return command.Reject(550, "5.5.0", "no rotation to that CA is in progress")
	case c.Op == ops.Use && r.NewCASigns:
		return command.Result{} // duplicate command
	case c.Op == ops.Finish && !r.NewCASigns:
		return command.Reject(450, "4.3.2", "the new CA is not in use yet")
	default: // Use or Finish, in the correct order
		if name, ok := t.MemberBehindCA(c.Op, r.Pin); ok && !c.SkipWait {
			return command.Reject(450, "4.3.2", "%s is not ready yet; see: mailraft boundary ca show", name)
		}
		if c.Op == ops.Finish {
			finishRotation(t, &b)
			break
		}
		t.DeleteTokens() // tokens tell joining hosts to trust the old CA

		// b.CA is the CA that signs, and r.CA is the other trusted one. Swap
		// them, and delete the old key so that it can't sign anything else. r
		// points into b, so it's saved below.
		b.CA, r.CA = r.CA, b.CA
		b.CAKey, r.CAKey = r.CAKey, nil
		r.NewCASigns, r.Since = true, t.Now()
	}

	t.PutBoundary(b)
	return command.ChangedOne
}

// distributeSecret stores the new CA's secret in each member's row, where the
// member reads it once the new CA is signing. secrets maps each member's public
// key to the secret encrypted for that member. If a current member has no
// entry, it joined after the command was prepared. The command is then
// rejected, because that member couldn't sign certificates with the new CA.
func distributeSecret(t *tables.Tx, secrets map[string][]byte) command.Result {
	members := slices.Collect(t.Members())
	for _, m := range members {
		if !m.IsRetired() && secrets[m.Key] == nil {
			return command.Reject(450, "4.3.2", "%s has just joined; try again", m.Name)
		}
	}
	for _, m := range members {
		m.NewSecret = secrets[m.Key]
		t.PutMember(m)
	}
	return command.Result{}
}

// finishRotation removes the old CA from b and deletes the API clients (peers)
// that enrolled under it.
func finishRotation(t *tables.Tx, b *tables.Boundary) {
	pin := b.Rotation.Pin
	b.Rotation = nil
	// The theft no longer matters, unless the disk was stolen during this
	// rotation, in which case StolenCAPin is the new CA's.
	if b.Theft != nil && b.Theft.StolenCAPin != pin {
		b.Theft = nil
	}
	for _, peer := range slices.Collect(t.Peers()) {
		if peer.SigningCA != pin {
			removePeer(t, peer)
		}
	}
}
