package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

// changeFrontend applies FrontendChange.
func changeFrontend(t *tables.Tx, c command.FrontendChange) command.Answer {
	f, known := t.Peer(c.Name)
	switch c.Op {
	case ops.Join:
		return joinFrontend(t, c, f, known)
	case ops.Renew, ops.Trust, ops.Remove:
	default:
		return command.Refuse(501, "5.5.4", "unknown operation %q", c.Op)
	}
	switch {
	case !known:
		return command.Refuse(550, "5.1.0", "there is no front end %q", c.Name)
	case c.Op == ops.Remove:
		t.DeletePeer(f)
		return command.Answer{Count: 1}
	case c.Op == ops.Renew && c.Serial == "" || !f.HasSerial(c.PreviousSerial): // the certificate that the front end presented
		return command.Refuse(535, "5.7.8", "this certificate of front end %s is not valid any more", f.Name)
	case c.Op == ops.Trust:
		f.SigningCA, f.TrustedCA = c.SigningCA, c.TrustedCA
	default: // FrontendRenew
		f.Serial, f.PreviousSerial, f.Renewed = c.Serial, c.PreviousSerial, t.Now()
		if t.Settings().Boundary.Rotation != nil {
			f.SigningCA, f.TrustedCA = "", "" // unknown until the front end reports them with FrontendTrust
		}
	}
	t.PutPeer(f)
	return command.Answer{Count: 1}
}

// joinFrontend adds a front end or API client that shows a token. If it did not get
// the answer, it can repeat the command without using the token again, until it has
// renewed its certificate or the token has expired.
func joinFrontend(t *tables.Tx, c command.FrontendChange, old tables.Peer, known bool) command.Answer {
	k, ok := t.Token(c.Token)
	again := known && old.Token == c.Token && old.Renewed == 0 && ok && t.Now() < k.Until
	switch {
	case c.Name == "" || c.Serial == "":
		return command.Refuse(501, "5.5.4", "a %s needs a name and a certificate", c.What())
	case again: // accepted, whatever uses the token has left
	case !ok || k.Uses < 1:
		return command.Refuse(535, "5.7.8", "the token is unknown or used up; create another with: mailraft boundary token --role %s", commandNoun(c.Client))
	case k.Until <= t.Now():
		return command.Refuse(535, "5.7.8", "the token has expired; create another with: mailraft boundary token --role %s", commandNoun(c.Client))
	case !c.Client && k.Role != tables.RoleFrontend || c.Client && !k.Role.IsClient():
		return command.Refuse(535, "5.7.8", "the token is for a %s, not for a %s", k.Role, c.What())
	case known:
		return command.Refuse(550, "5.5.0", "%s already exists; choose another name, or remove it first: mailraft boundary %s remove %s", old.Name, commandNoun(old.IsClient()), old.Name)
	case t.CountPeers() >= frontendsMax:
		return command.Refuse(452, "4.3.1", "there are %d front ends already, which is the maximum", frontendsMax)
	}
	if !again {
		k.Uses--
		t.PutToken(k)
		old = tables.Peer{Joined: t.Now()}
		if c.Client {
			old.Role = k.Role
		}
		t.AddEvent(tables.BoundaryEvent{Kind: tables.BoundaryClientJoined, Object: ops.Frontend, Name: c.Name, To: string(k.Role), By: k.By})
	}
	old.Name, old.Site, old.Serial, old.PreviousSerial, old.Token = c.Name, c.Site, c.Serial, "", c.Token
	old.SigningCA, old.TrustedCA = c.SigningCA, c.TrustedCA
	t.PutPeer(old)
	return command.Answer{Count: 1}
}

// frontendsMax limits the number of front ends and API clients.
const frontendsMax = 1000

// commandNoun returns the word for a front end or an API client on the command line.
func commandNoun(client bool) string {
	if client {
		return "client"
	}
	return "frontend"
}
