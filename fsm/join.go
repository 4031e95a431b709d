package fsm

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"
)

// Joining the cluster takes two steps. An administrator creates a secret join
// token (TokenAdd), of which the state stores only a hash. The new host then
// presents that token (MemberAdd). The token determines the member's placement:
// which shard it joins, or whether it's a witness. For hosts that join without a
// token, see joinsecret.go.
//
// A token can also authorize a host to replace a member that lost its disk. The
// replacement may reuse the old name, but gets a new ID because it has none of
// the old member's data. The old member is retired; see member.go.

// addToken applies TokenAdd, which creates a token or, if c.Revoke is set,
// deletes one. Creating a token also deletes any that have expired. Repeating
// the command overwrites the token, resetting its uses, but adds no second
// audit record.
func addToken(t *tables.Tx, c command.TokenAdd) command.Result {
	row := tables.Token{Hash: c.Hash, Role: c.Role, Expires: c.Until, UsesLeft: max(c.Uses, 1), By: c.By}
	row.Shard, row.Witness = c.Shard, c.Witness
	if c.Revoke {
		// The API has already looked up the token, and supplies the audit record.
		t.DeleteToken(row)
		return command.ChangedOne
	}

	if name, byClient := strings.CutPrefix(c.By, tables.ClientPrefix); byClient {
		// Members hold the CA's key, so an API client could escalate its
		// privileges by creating a member token and joining with it.
		if c.Role == tables.RoleMember {
			return command.Reject(550, "5.7.1", "a client cannot create a token for a member; run this command on a member")
		}
		if _, known := t.Peer(name); !known { // the client was removed while its request was in flight
			return command.Reject(550, "5.7.1", "%s is not an enrolled client", name)
		}
	}

	if c.Replace != "" {
		if c.Role != tables.RoleMember {
			return command.Reject(501, "5.5.4", "a %s token cannot be used to replace a member", c.Role)
		}
		// The replacement inherits the old member's placement. The old member
		// is either still in the cluster, or was retired as lost when the
		// cluster was recovered or restored without it.
		old, ok := t.MemberNamed(c.Replace)
		switch lost := findLostNamed(t, c.Replace); {
		case ok:
			row.Shard, row.Witness = old.Shard, old.Witness
		case len(lost) > 0:
			row.Shard, row.Witness = lost[0].Shard, lost[0].Witness
		default:
			return command.Reject(550, "5.1.0", "cannot replace member %s: not found", c.Replace)
		}
		// Don't wait for the join. By then, the administrator may have stopped
		// and wiped the old member.
		if res := checkReplaceable(t, old); res.Rejected != nil {
			return res
		}
		row.Replace = old.ID // zero for a lost member, since it's already retired and its name is free
		row.UsesLeft = 1
	}

	for _, k := range slices.Collect(t.Tokens()) {
		if k.Expires <= t.Now() {
			t.DeleteToken(k)
		}
	}

	if _, repeated := t.Token(c.Hash); !repeated {
		t.AddEvent(tables.BoundaryEvent{
			Kind:   tables.BoundaryToken,
			Object: ops.Token,
			Name:   string(c.Role),
			To:     describeToken(c),
			By:     tables.Sanitize(c.By),
			Reason: tables.Sanitize(c.Reason),
		})
	}
	t.PutToken(row)
	return command.Result{}
}

func describeToken(c command.TokenAdd) string {
	text := "valid until " + c.Until.String()
	switch {
	case c.Replace != "":
		return text + ", replaces " + tables.Sanitize(c.Replace)
	case c.Witness:
		text += ", as a witness"
	case c.Shard != tables.FirstShard:
		text += fmt.Sprintf(", in shard %d", c.Shard.Number())
	}
	if c.Uses > 1 {
		text += fmt.Sprintf(", for %d hosts", c.Uses)
	}
	return text
}

// addMember applies MemberAdd.
//
// A host retries if it doesn't get a response, so its row may already exist. We
// allow retries until the member first starts. A retry still needs an unexpired
// token: member IDs and names aren't secret, so anyone could otherwise obtain a
// certificate for that member. An exact retry, with the same token and public
// key, doesn't count as another use of the token.
func addMember(t *tables.Tx, c command.MemberAdd) command.Result {
	if c.Member.ID == 0 || c.Member.Name == "" {
		return command.Reject(501, "5.5.4", "member ID and name are required")
	}
	if res := checkMemberStrings(c.Member); res.Rejected != nil {
		return res
	}

	token, tokenExists := t.Token(c.Token)
	if c.Expected != nil {
		var res command.Result
		if token, res = tokenForExpected(t, c); res.Rejected != nil {
			return res
		}
		tokenExists = true
	}
	old, memberExists := t.Member(c.Member.ID)
	notStarted := old.Starts == 0 && !old.IsRetired()
	isRetry := memberExists && old.Name == c.Member.Name && notStarted
	isExactRetry := isRetry && old.Token != nil && *old.Token == c.Token && old.Key == c.Member.Key
	isUsable := tokenExists && (token.UsesLeft >= 1 || isExactRetry)
	switch {
	case !isUsable:
		return command.Reject(535, "5.7.8", "the token is unknown or has already been used; create another with: mailraft boundary token")
	case token.Expires <= t.Now():
		return command.Reject(535, "5.7.8", "the token has expired; create another with: mailraft boundary token")
	case token.Role != tables.RoleMember:
		return command.Reject(535, "5.7.8", "the token is for a %s, not for a member", token.Role)
	// During a CA rotation, each member's NewSecret lets it decrypt the new
	// CA's key. The member that the host contacted adds one to the command, but
	// only if it already knows about the rotation.
	case t.Settings().Boundary.Rotation != nil && len(c.Member.NewSecret) == 0:
		return command.Reject(450, "4.3.2", "the contacted member has not received the new CA yet; try again")
	}

	// A retry updates the existing row. If the host has switched to a different
	// token or key, the token must give it the same placement and must not be
	// meant for replacing another member.
	replacesOther := token.Replace != 0 && token.Replace != old.ID
	samePlacement := token.Shard == old.Shard && token.Witness == old.Witness
	if isExactRetry || isRetry && samePlacement && !replacesOther {
		if res := checkAddr(t, c.Member, 0 /* replaces */); res.Rejected != nil {
			return res
		}
		putJoiningMember(t, c, old, token, isExactRetry)
		return command.Result{}
	}

	// This is a new member, so it needs a unique name and address. MaxMembers
	// includes retired members that still have a row, but a replacement is
	// exempt.
	if res := checkName(t, c.Member, token); res.Rejected != nil {
		return res
	}
	if res := checkAddr(t, c.Member, token.Replace); res.Rejected != nil {
		return res
	}
	if token.Replace != 0 {
		if res := retireReplaced(t, c.Member, token); res.Rejected != nil {
			return res
		}
	} else if len(t.Settings().Members) >= tables.MaxMembers {
		return command.Reject(550, "5.5.0", "a cluster can have at most %d members; remove one first", tables.MaxMembers)
	}

	// Copy only these fields and those in putJoiningMember from the command.
	// The rest belong to the state machine, and the host must not be able to
	// set them.
	m := tables.Member{
		ID:         c.Member.ID,
		Name:       c.Member.Name,
		JoinedFrom: c.Member.JoinedFrom,
		Since:      t.Now(),
		Joined:     t.Now(),
		InvitedBy:  token.By,
		Shard:      token.Shard,
		Witness:    token.Witness,
	}
	putJoiningMember(t, c, m, token, isExactRetry)
	inheritLostName(t, m)
	unbarName(t, m.Name)
	return command.Result{}
}

// putJoiningMember writes the row for a member that hasn't started yet, taking
// its addresses, public key and certificate serial number from c. It consumes
// one use of token unless this is an exact retry.
func putJoiningMember(t *tables.Tx, c command.MemberAdd, m tables.Member, token tables.Token, isExactRetry bool) {
	switch {
	case c.Expected != nil:
		recordJoinSecret(t, c.Expected.Fingerprint)
	case !isExactRetry:
		token.UsesLeft--
		t.PutToken(token)
		m.Token = &c.Token
	}
	m.Addr, m.Serial = c.Member.Addr, c.Member.Serial
	m.Key, m.NewSecret = c.Member.Key, c.Member.NewSecret
	m.SMTP, m.Host, m.Site = c.Member.SMTP, c.Member.Host, c.Member.Site
	t.PutMember(m)
}

// checkMemberStrings rejects names and addresses containing unsafe characters.
// A malicious member could use them to mislead an administrator who is
// reviewing the member list after a compromise.
func checkMemberStrings(m tables.Member) command.Result {
	if !mail.IsSafeName(m.Name + m.Site) {
		return command.Reject(501, "5.5.4", "member and site names may contain only letters, digits, dots, hyphens and underscores")
	}
	isUnsafe := func(r rune) bool { return r == ' ' || mail.IsControl(r) }
	if strings.ContainsFunc(m.Addr+m.SMTP+m.Host, isUnsafe) {
		return command.Reject(501, "5.5.4", "member addresses and hostnames must not contain spaces or control characters")
	}
	return command.Result{}
}

// checkName rejects a new member if its ID has ever been used, or if its name
// belongs to a member other than the one it's replacing.
func checkName(t *tables.Tx, m tables.Member, token tables.Token) command.Result {
	if _, isFormer := t.FormerMember(m.ID); isFormer {
		return command.Reject(550, "5.5.0", "%s is a former member; join with an empty data directory", m.ID)
	}
	if old, ok := t.Member(m.ID); ok {
		return command.Reject(550, "5.5.0", "member %s already exists; choose another name", old.Name)
	}
	if old, ok := t.MemberNamed(m.Name); ok && old.ID != token.Replace {
		return command.Reject(550, "5.5.0",
			"member %s already exists; set a different name in the configuration file "+
				"or, if that member has lost its disk, create a token with --replace %s",
			old.Name, old.Name)
	}
	return command.Result{}
}

// checkAddr rejects a new member if its address is already in use, since only
// one of the two would be reachable. It ignores members that are on their way
// out, including replaces, the member that m is replacing (zero if none).
func checkAddr(t *tables.Tx, m tables.Member, replaces mail.MemberID) command.Result {
	for other := range t.Members() {
		stays := other.ID != replaces && !other.IsRetired() && !other.Leaving
		hasAddr := m.Addr != "" && other.Addr == m.Addr
		if stays && hasAddr && other.ID != m.ID {
			return command.Reject(550, "5.5.0",
				"address %s is already used by member %s; advertise a different one, remove %s first, or create a token with --replace %s",
				other.Addr, other.Name, other.Name, other.Name)
		}
	}
	return command.Result{}
}

// retireReplaced retires the member that token replaces, making m its
// successor. The old member is locked out permanently, and its messages will be
// reassigned.
func retireReplaced(t *tables.Tx, m tables.Member, token tables.Token) command.Result {
	old, ok := t.Member(token.Replace)
	if !ok || old.IsRetired() {
		return command.Reject(535, "5.7.8",
			"this token is for a member that has already been replaced or removed; create another with: %s",
			phrase.ShellCommand("mailraft boundary token --replace", m.Name))
	}
	if res := checkReplaceable(t, old); res.Rejected != nil {
		return res
	}
	retireMember(t, old, tables.FormerMember{Cause: tables.CauseReplaced, Successor: m.ID})
	return command.Result{}
}

// checkReplaceable rejects the replacement of a member that the quorum depends
// on. One that's down is exempt, because another member's removal may be
// waiting for it to be replaced.
func checkReplaceable(t *tables.Tx, old tables.Member) command.Result {
	if !old.Up {
		return command.Result{}
	}
	return checkQuorumWithout(t, old, true /* skipDrain */)
}

// findLostNamed returns the former members with the given name that were
// retired by a recovery or restore and don't have a successor yet.
func findLostNamed(t *tables.Tx, name string) (lost []tables.FormerMember) {
	for f := range t.FormerMembers() {
		if f.Cause == tables.CauseLost && f.Successor == 0 && tables.SameName(f.Name, name) {
			lost = append(lost, f)
		}
	}
	return lost
}

// inheritLostName makes m the successor of any lost members that had its name.
// The delivered mail they were retaining was lost with them, and the status
// report then shows that gap under m's name.
func inheritLostName(t *tables.Tx, m tables.Member) {
	for _, f := range findLostNamed(t, m.Name) {
		f.Successor = m.ID
		t.PutFormerMember(f)
	}
}
