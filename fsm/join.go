package fsm

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// A host becomes a member in two steps. An administrator creates a token, a secret invitation of which the
// state has only the hash (TokenAdd). Then the host presents the token (MemberAdd). A token may also let a
// host replace a member that has lost its disk: the host may keep the name but gets a new ID, because it has
// none of the old member's data.

// addToken applies TokenAdd. It also removes expired tokens.
func addToken(t *tables.Tx, c command.TokenAdd) command.Answer {
	row := tables.Token{Hash: c.Hash, Role: c.Role, Until: c.Until, Uses: max(c.Uses, 1), By: c.By}
	row.Shard, row.Witness = c.Shard, c.Witness
	if c.Revoke {
		t.DeleteToken(row)
		return command.Changed
	}

	if name, byClient := strings.CutPrefix(c.By, tables.ClientPrefix); byClient {
		// A member has the key of the CA, so a client must not be able to become one.
		if c.Role == tables.RoleMember {
			return command.Refuse(550, "5.7.1", "a client cannot create a token for a member; run this command on a member")
		}
		if _, known := t.Peer(name); !known { // removed while its request was under way
			return command.Refuse(550, "5.7.1", "%s is not an enrolled client", name)
		}
	}

	if c.Replace != "" {
		if c.Role != tables.RoleMember {
			return command.Refuse(501, "5.5.4", "a %s token cannot be used to replace a member", c.Role)
		}
		old, ok := t.MemberNamed(c.Replace)
		switch lost := findLostNamed(t, c.Replace); {
		case ok:
			row.Shard, row.Witness = old.Shard, old.Witness
		case len(lost) > 0:
			row.Shard, row.Witness = lost[0].Shard, lost[0].Witness
		default:
			return command.Refuse(550, "5.1.0", "cannot replace member %s: not found", c.Replace)
		}
		row.Replace = old.ID // zero if the member was lost before a recovery, which makes its name free
		row.Uses = 1
	}

	for _, k := range slices.Collect(t.Tokens()) {
		if k.Until <= t.Now() {
			t.DeleteToken(k)
		}
	}

	if _, repeated := t.Token(c.Hash); !repeated {
		t.AddEvent(tables.BoundaryEvent{
			Kind:   tables.BoundaryToken,
			Object: ops.Token,
			Name:   string(c.Role),
			To:     describeToken(c),
			By:     tables.Short(c.By),
			Reason: tables.Short(c.Reason),
		})
	}
	t.PutToken(row)
	return command.Answer{}
}

// describeToken returns what a token allows, for the events of the boundary.
func describeToken(c command.TokenAdd) string {
	text := "valid until " + c.Until.String()
	switch {
	case c.Replace != "":
		return text + ", replaces " + tables.Short(c.Replace)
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

// addMember applies MemberAdd. A host that did not get the answer repeats the command, so its row may exist already.
// Such a repetition is accepted until the member has started for the first time. It still needs a token that has not
// expired, because otherwise anybody could get a certificate of this member, whose ID and name are not secret. With
// the same token and key as before, the repetition does not count as another use.
func addMember(t *tables.Tx, c command.MemberAdd) command.Answer {
	if c.Member.ID == 0 || c.Member.Name == "" {
		return command.Refuse(501, "5.5.4", "member ID and name are required")
	}
	if a := checkTexts(c.Member); a.Refused != nil {
		return a
	}

	// Check the token.
	k, ok := t.Token(c.Token)
	old, known := t.Member(c.Member.ID)
	notStarted := old.Starts == 0 && old.Retired == 0
	isRepeated := known && old.Name == c.Member.Name && notStarted
	sameToken := isRepeated && old.Token != nil && *old.Token == c.Token && old.Key == c.Member.Key
	isUsable := ok && (k.Uses >= 1 || sameToken)
	switch {
	case !isUsable:
		return command.Refuse(535, "5.7.8", "the token is unknown or has already been used; create another with: mailraft boundary token")
	case k.Until <= t.Now():
		return command.Refuse(535, "5.7.8", "the token has expired; create another with: mailraft boundary token")
	case k.Role != tables.RoleMember:
		return command.Refuse(535, "5.7.8", "the token is for a %s, not for a member", k.Role)
	case t.Settings().Boundary.Rotation != nil && len(c.Member.NewSecret) == 0:
		return command.Refuse(450, "4.3.2", "the contacted member has not received the new CA yet; try again")
	}

	// A repetition keeps the row of the member.
	replacesOther := k.Replace != 0 && k.Replace != old.ID // the token is for replacing a different member
	samePlace := k.Shard == old.Shard && k.Witness == old.Witness
	if sameToken || isRepeated && samePlace && !replacesOther {
		if a := checkAddr(t, c.Member, 0); a.Refused != nil {
			return a
		}
		putJoiner(t, c, old, k, sameToken)
		return command.Answer{}
	}

	// A new member needs a name, an address and room in the boundary.
	if a := checkName(t, c.Member, k); a.Refused != nil {
		return a
	}
	if a := checkAddr(t, c.Member, k.Replace); a.Refused != nil {
		return a
	}
	if k.Replace != 0 {
		if a := retireReplaced(t, c.Member, k); a.Refused != nil {
			return a
		}
	} else if len(t.Settings().Members) >= tables.MembersMax {
		return command.Refuse(550, "5.5.0", "a cluster can have at most %d members; remove one first", tables.MembersMax)
	}

	// Only these fields and those in putJoiner come from the command, because the host must not set those of the state machine.
	m := tables.Member{
		ID:         c.Member.ID,
		Name:       c.Member.Name,
		JoinedFrom: c.Member.JoinedFrom,
		Since:      t.Now(),
		Joined:     t.Now(),
		InvitedBy:  k.By,
		Shard:      k.Shard,
		Witness:    k.Witness,
	}
	putJoiner(t, c, m, k, sameToken)
	inheritLostName(t, m)
	return command.Answer{}
}

// putJoiner writes the row of a member that has not started yet, with the addresses and keys from the command. That
// counts as a use of the token, unless the member has joined with the same token before.
func putJoiner(t *tables.Tx, c command.MemberAdd, m tables.Member, k tables.Token, sameToken bool) {
	if !sameToken {
		k.Uses--
		t.PutToken(k)
		m.Token = &c.Token
	}
	m.Addr, m.Serial = c.Member.Addr, c.Member.Serial
	m.Key, m.NewSecret = c.Member.Key, c.Member.NewSecret
	m.SMTP, m.Host, m.Site = c.Member.SMTP, c.Member.Host, c.Member.Site
	t.PutMember(m)
}

// checkTexts refuses a member whose own texts could deceive an operator who reads the list of members after a theft.
func checkTexts(m tables.Member) command.Answer {
	if !mail.IsSafeName(m.Name + m.Site) {
		return command.Refuse(501, "5.5.4", "member and site names may contain only letters, digits, dots, hyphens and underscores")
	}
	isUnsafe := func(r rune) bool { return r == ' ' || mail.IsControl(r) }
	if strings.ContainsFunc(m.Addr+m.SMTP+m.Host, isUnsafe) {
		return command.Refuse(501, "5.5.4", "member addresses and hostnames must not contain spaces or control characters")
	}
	return command.Answer{}
}

// checkName refuses a new member if its ID was ever used, or if its name belongs to a
// member that it does not replace.
func checkName(t *tables.Tx, m tables.Member, k tables.Token) command.Answer {
	if _, was := t.Former(m.ID); was {
		return command.Refuse(550, "5.5.0", "%s is a former member; join with an empty data directory", m.ID)
	}
	if old, ok := t.Member(m.ID); ok {
		return command.Refuse(550, "5.5.0", "member %s already exists; choose another name", old.Name)
	}
	if old, ok := t.MemberNamed(m.Name); ok && old.ID != k.Replace {
		return command.Refuse(550, "5.5.0",
			"member %s already exists; set a different name in the configuration file "+
				"or, if that member has lost its disk, create a token with --replace %s",
			old.Name, old.Name)
	}
	return command.Answer{}
}

// checkAddr refuses a new member if its address belongs to a member that it does not
// replace, because only one of them could be reached there.
func checkAddr(t *tables.Tx, m tables.Member, replaces mail.MemberID) command.Answer {
	for other := range t.Members() {
		stays := other.ID != replaces && other.Retired == 0 && !other.Leaving
		hasAddr := m.Addr != "" && other.Addr == m.Addr
		if stays && hasAddr && other.ID != m.ID {
			return command.Refuse(550, "5.5.0",
				"address %s is already used by member %s; advertise a different one, remove %s first, or create a token with --replace %s",
				other.Addr, other.Name, other.Name, other.Name)
		}
	}
	return command.Answer{}
}

// retireReplaced retires the member that the token of a new member replaces. A retired member is shut out for good,
// and its messages move to other members.
func retireReplaced(t *tables.Tx, m tables.Member, k tables.Token) command.Answer {
	old, ok := t.Member(k.Replace)
	if !ok || old.Retired != 0 {
		return command.Refuse(535, "5.7.8",
			"this token is for a member that has already been replaced or removed; create another with: %s",
			mail.ShellCommand("mailraft boundary token --replace", m.Name))
	}
	retireMember(t, old, tables.FormerMember{Cause: tables.CauseReplaced, Successor: m.ID})
	return command.Answer{}
}

// findLostNamed returns the members with this name that were lost before the boundary was recovered or
// restored, and that have no successor yet.
func findLostNamed(t *tables.Tx, name string) (lost []tables.FormerMember) {
	for f := range t.Formers() {
		if f.Cause == tables.CauseLost && f.Successor == 0 && tables.SameName(f.Name, name) {
			lost = append(lost, f)
		}
	}
	return lost
}

// inheritLostName makes a new member the successor of the lost members with its name. The status then shows under this
// name that their Primary Safety Net is missing.
func inheritLostName(t *tables.Tx, m tables.Member) {
	for _, f := range findLostNamed(t, m.Name) {
		f.Successor = m.ID
		t.PutFormer(f)
	}
}
