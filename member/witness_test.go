//go:build e2e

package member

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/internal/pressure"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/recovery"
)

// addWitness adds a witness to the cluster and waits for it to pass its checks.
func (h *testBoundary) addWitness(tune ...func(*config.Config)) *Member {
	h.t.Helper()
	i := h.configure(tune...)
	order := api.TokenRequest{Role: "member", Witness: true, MaxUses: 1, TTL: mail.Duration(time.Hour.Milliseconds())}
	token, err := h.members[0].NewToken(h.ctx, order)
	if err != nil {
		h.t.Fatal(err)
	}
	if _, err := boundary.Join(h.ctx, h.configs[i], h.configs[0].Cluster.Listen, token); err != nil {
		h.t.Fatal(err)
	}
	h.start(i)
	w := h.members[i]
	h.until("the witness is ready", func() bool {
		return !slices.ContainsFunc(adminHost{w}.Ready(), func(c api.Check) bool { return !c.OK })
	})
	return w
}

// listStored returns the IDs of the messages whose content m has.
func listStored(m *Member) (ids []mail.ID) {
	v := m.fsm.View()
	defer v.Close()
	for id, c := range v.Placements(mail.ID{}) {
		if _, ok := m.content.Stat(c.ID); ok {
			ids = append(ids, id)
		}
	}
	return ids
}

// The witness joins a cluster that already has mail. It has so little disk
// space that a regular member would pause resubmission.
func TestWitnessOnlyVotesAndStandsIn(t *testing.T) {
	h := newTestBoundary(t, 2)
	h.send(5)
	h.awaitFinished()
	w := h.addWitness(func(c *config.Config) { c.Disk.SpaceMedium = "1000000GiB" })
	h.until("the witness has scanned the mail", func() bool { return w.repair.Checked() >= 5 && !w.repair.Progress().Counting })
	if stored, missing := listStored(w), w.repair.Progress().Missing; len(stored) > 0 || missing > 0 {
		t.Errorf("witness stored %v and is missing %d blobs, want none of either", stored, missing)
	}
	if conn, err := net.Dial("tcp", w.cfg.SMTP.Listen); err == nil {
		conn.Close()
		t.Error("the witness has an SMTP port")
	}
	if targets, _ := w.mailboxWatch.Targets(); len(targets) > 0 {
		t.Errorf("the witness probes %v", targets)
	}
	h.until("the disk of the witness is short", func() bool { return w.Pressure().Level == pressure.Medium })
	if level, why := pressure.Highest(w.memberPressures()); level != pressure.Normal {
		t.Errorf("resubmission is paused: %s", why)
	}
	if len(w.resubmitPressure().Resources) == 0 {
		t.Error("the witness doesn't report its readings, so resubmission could fill its disk")
	}
	text, err := h.members[0].NewToken(h.ctx, api.TokenRequest{Role: "member", Replace: w.cfg.Name, TTL: 60_000})
	if token, _ := pki.ParseToken(text); !token.Witness {
		t.Errorf("token that replaces the witness isn't marked as a witness token; error: %v", err)
	}

	h.stop(1)
	h.send(5)
	h.until("the witness has the new mail", func() bool { return len(listStored(w)) >= 5 })
	if since := w.tracker.Oldest(); since != 0 {
		t.Errorf("the witness has tracking records since %s", since)
	}
}

// A witness with a full disk can't act as a stand-in. This must be detected
// before a drain starts, and before a client sends its message.
func TestFullWitness(t *testing.T) {
	h := newTestBoundary(t, 2)
	h.addWitness()
	h.stop(1)
	h.send(3)
	h.start(1)
	h.stop(2)
	h.configs[2].Disk = config.Disk{MinSpace: "1000000GiB"}
	if err := h.configs[2].Complete(); err != nil {
		t.Fatal(err)
	}
	h.start(2)
	h.ready()
	h.awaitAllContent(1, 3)
	m1, client := h.members[0], api.NewClient(h.configs[0].Socket)
	drain := func() error {
		return client.Post(h.ctx, "/v1/members/m2/drain", nil, api.MemberRequest{DryRun: true}, new(api.Change))
	}
	h.until("the drain is refused", func() bool { err := drain(); return err != nil && strings.Contains(err.Error(), "fewer than the two") })

	h.stop(1)
	h.until("m1 refuses clients", func() bool {
		u, err := m1.queue.Begin(h.ctx, mail.Client{})
		if err == nil {
			u.Abort()
		}
		return fmt.Sprint(err) == reply.NoSpace.Reply().Error()
	})
	if !slices.ContainsFunc(adminHost{m1}.Ready(), func(c api.Check) bool { return c.Name == api.CheckHolders && !c.OK }) {
		t.Error("m1 passed the holders check, want a failure")
	}
	setRejection := func(value string) {
		h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": value}})
	}
	setRejection("false")
	h.send(3)
	setRejection("true")

	h.start(1)
	h.awaitAllContent(1, 6)
	h.stop(2)
	h.rejoinEmpty(2)
	h.until("the drain is allowed", func() bool { return drain() == nil })
	h.stop(1)
	h.send(3)
}

// "boundary join" skips the SMTP checks only if the token says it's for a witness.
func TestTokenForWitnessLeftOutOfRecovery(t *testing.T) {
	h := newTestBoundary(t, 2)
	witness := h.addWitness().cfg.Name
	server := h.configs[1].Name
	h.until("the witness is listed", func() bool { return len(h.members[0].fsm.Settings().Members) == 3 })
	for i := range h.members {
		h.stop(i)
	}
	if _, err := recovery.Recover(h.configs[0], confirmedRequest(), quiet); err != nil {
		t.Fatal(err)
	}
	h.start(0)

	for name, want := range map[string]bool{witness: true, server: false} {
		req := api.TokenRequest{Role: "member", Replace: name, MaxUses: 1, TTL: mail.DurationOf(time.Hour)}
		token, err := h.members[0].NewToken(h.ctx, req)
		if got := boundary.IsWitnessToken(token); err != nil || got != want {
			t.Errorf("the token for %s is for a witness: %t, %v; want %t", name, got, err, want)
		}
	}
}
