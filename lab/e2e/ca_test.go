//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
)

func (b *boundary) caInfo() (i api.CAInfo) {
	b.t.Helper()
	if err := json.Unmarshal([]byte(b.cli("boundary", "ca", "show", "-o", "json")), &i); err != nil {
		b.t.Fatal(err)
	}
	return i
}

// awaitRenewal waits until the new CA is issuing certificates and n members have one.
func (b *boundary) awaitRenewal(n int) {
	b.t.Helper()
	b.eventually("members renew with the new CA", func() error {
		i, have := b.caInfo(), 0
		for _, m := range i.Members {
			if m.SigningCA == i.Pin {
				have++
			}
		}
		if i.Rotation == nil || !i.Rotation.NewCASigns || have < n {
			return fmt.Errorf("%+v", i)
		}
		return nil
	})
}

// TestCARotate rotates the CA under load, then again while a member is down.
// That member must be told why it's rejected, and must be able to rejoin.
func TestCARotate(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{})
	s := b.newSender(0, 4, 20*time.Millisecond)
	stop := b.sendInBackground(s)
	old := b.caInfo().Pin
	b.cli("boundary", "ca", "rotate", "--reason", "yearly")
	b.awaitRenewal(3)
	b.cli("boundary", "ca", "finish")
	first := b.caInfo()
	if first.Rotation != nil || first.Pin == old {
		t.Errorf("after the exchange: %+v", first)
	}
	b.awaitReady()

	away := b.Members[2]
	b.kill(away)
	b.eventually("the cluster reports m3 as down", func() error {
		for _, m := range b.members() {
			if m.Name == away.Name && m.State == api.MemberDown {
				return nil
			}
		}
		return errNotYet
	})
	b.cli("boundary", "ca", "rotate")
	if out, err := b.CLI(b.ctx, "boundary", "ca", "finish"); err == nil || !strings.Contains(err.Error(), "is not ready") {
		t.Errorf("the rotation finished without m3: %v %s", err, out)
	}
	b.eventually("all members except m3 trust the new CA", func() error {
		i := b.caInfo()
		if n := i.Members; n[0].Behind || n[1].Behind || !n[2].Behind {
			return fmt.Errorf("%+v", i)
		}
		return nil
	})
	b.cli("boundary", "ca", "finish", "--now")
	b.awaitRenewal(2)
	b.cli("boundary", "ca", "finish", "--now")
	b.startMember(away)
	b.eventually("m3 logs why it is rejected", func() error {
		text, err := os.ReadFile(filepath.Join(away.Dir, "mailraft.log"))
		if err == nil && !strings.Contains(string(text), "if the member was down during a CA rotation, it must rejoin") {
			err = errNotYet
		}
		return err
	})
	if err := b.Replace(b.ctx, away); err != nil {
		t.Fatal(err)
	}
	b.awaitVoters("m1", "m2", "m3")
	b.awaitReady()
	stop()
	b.audit(s.Ledger)
	b.checkSameState()
}
