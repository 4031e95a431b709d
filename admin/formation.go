package admin

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file covers hosts that join with the join secret instead of a token.

// CheckAdmission returns an error if the named host may not join without an
// administrator. It applies the checks for creating the host's token, with nothing
// confirmed, and never lets it replace a member that responds.
func (s *Server) CheckAdmission(ctx context.Context, name string, isWitness bool) error {
	c := &call{Server: s, ctx: ctx}
	c.openView()
	defer c.closeView()

	old, exists := c.view.MemberNamed(name)
	if !exists {
		for f := range c.view.FormerMembers() {
			if f.IsAwaited() && tables.SameName(f.Name, name) {
				return c.checkNothingAwaited(f)
			}
		}
		if err := c.checkShard(api.TokenRequest{Witness: isWitness}, tables.RoleMember); err != nil {
			return fmt.Errorf("%s needs a token from \"mailraft boundary token\": %w", name, err)
		}
		return nil
	}

	if _, isRunning := c.Host.Reports(ctx).ByMember[old.ID]; isRunning {
		return fmt.Errorf("the member named %s is still running at %s", name, old.Addr)
	}
	var t api.Token
	err := c.assessReplacement(old, &t)
	if t.Warning != "" {
		return fmt.Errorf("%s. If the disk is gone for good, join with a token from: %s",
			t.Warning, phrase.ShellCommand("mailraft boundary token --replace", name, "--confirm", name))
	}
	return err
}

// checkNothingAwaited returns an error if some mail may only be on the disk of
// lost, a member that a recovery left out. Once another host takes its name, the
// cluster stops waiting for that disk and declares the mail lost.
func (c *call) checkNothingAwaited(lost tables.FormerMember) error {
	doubt := c.checkDisksAreSound(c.Host.Reports(c.ctx), lost.ID)
	n, err := c.countAwaitedMessages(lost)
	switch {
	case err != nil:
		return fmt.Errorf("cannot determine whether the members have all of %s's mail: %w", lost.Name, err)
	case n > 0:
		return fmt.Errorf("the cluster was recovered without %s, whose old disk may have the only copy of %s; salvage that disk or, "+
			"if it's gone for good, run this on a member: %s && %s", lost.Name, english.Plural(n, "message", ""),
			phrase.ShellCommand("mailraft boundary remove", lost.Name, "--confirm", lost.Name),
			phrase.ShellCommand("mailraft boundary readmit", lost.Name))
	case doubt != nil && mayHaveMail(c.view, lost):
		return fmt.Errorf("%w, so %s's old disk may still be needed; if this lasts, run this on a member: mailraft status",
			doubt, lost.Name)
	}
	return nil
}

// mayHaveMail reports whether any message may be on lost's disk.
func mayHaveMail(v *tables.View, lost tables.FormerMember) bool {
	for m := range v.Messages(mail.ID{}) {
		if lost.MayHaveContent(m) {
			return true
		}
	}
	return false
}

// countAwaitedMessages counts the messages that lost may have and no current member has.
func (c *call) countAwaitedMessages(lost tables.FormerMember) (int, error) {
	missing, err := c.Contents.MissingContent(c.ctx, lost.ID)
	if err != nil {
		return 0, err
	}
	awaited := map[mail.ID]bool{}
	for _, m := range missing {
		awaited[m.ID] = true
	}

	// MissingContent leaves out the messages that have already been marked. Some
	// may have been marked since c.view was opened, so we need a newer view.
	v := c.State.View()
	defer v.Close()
	isCurrent := func(id mail.MemberID) bool {
		_, isFormer := v.FormerMember(id)
		return !isFormer
	}
	for m := range v.Lost(mail.ID{}) {
		if lost.MayHaveContent(m) && !slices.ContainsFunc(m.Holders, isCurrent) {
			awaited[m.ID] = true
		}
	}
	return len(awaited), nil
}

// planReadmission plans to let a removed member's name be used with the join secret again.
func planReadmission(p *plan, req api.ChangeRequest) error {
	name := p.r.PathValue("name")
	item := newItem(ops.Member, name, ops.Readmit)
	if !p.view.IsNameBarred(name) {
		if !isKnownName(p.view, name) {
			return api.NotFoundf("no former member named %q; see: mailraft boundary former", name)
		}
		item = skipItem(item, "not barred")
	}
	p.AddItemAndStep(item, command.KindReadmit, command.Readmit{Name: name, By: req.By})
	return nil
}

// isKnownName reports whether a current or former member has the given name.
func isKnownName(v *tables.View, name string) bool {
	for f := range v.FormerMembers() {
		if tables.SameName(f.Name, name) {
			return true
		}
	}
	_, isMember := v.MemberNamed(name)
	return isMember
}

// planSecretRevocation plans to revoke every join secret that a member has had so far.
func planSecretRevocation(p *plan, _ api.ChangeRequest) error {
	b, _ := p.view.Boundary()
	if len(b.JoinSecrets) == 0 {
		return api.Conflictf("nothing to revoke: no member has had a join secret")
	}
	for _, fingerprint := range b.JoinSecrets[b.RevokedSecrets:] {
		p.AddItems(newItem(ops.JoinSecret, fingerprint, ops.Revoke))
	}
	p.Warn("hosts need a token until you put a new secret in cluster.join-secret-file on every host; " +
		"to see who has joined, run: mailraft boundary events")
	p.AddStep(command.KindJoinSecret, command.JoinSecret{Revoke: true})
	return nil
}

// warnSecretRevoked explains what a compromised member's removal does to the join secret, if there is one.
func (p *plan) warnSecretRevoked(isCompromised bool) {
	if b, _ := p.view.Boundary(); isCompromised && len(b.JoinSecrets) > 0 {
		p.Warn("this also revokes the join secret; afterward, put a new one in cluster.join-secret-file on every host. " +
			"Hosts need a token until the CA has been rotated")
	}
}

const waitingText = "this host is waiting to become a member"

// WaitingAPI returns the handler for the admin socket of a host that isn't a member
// yet. Every request fails with the result of reason.
func WaitingAPI(reason func() string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writeProblem(w, api.Problemf(http.StatusServiceUnavailable, "%s: %s", waitingText, reason()))
	})
}

// WaitingHealth returns the handler for that host's health port. /livez succeeds,
// so that the process isn't restarted. Anyone can ask, so the rest fail without details.
func WaitingHealth() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, waitingText+"; see: mailraft status", http.StatusServiceUnavailable)
	})
	return mux
}
