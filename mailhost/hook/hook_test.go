package hook

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm/mailbox"
)

func TestBumpUsesOwnBlockAtLeastHalfABlockAhead(t *testing.T) {
	for _, c := range []struct{ next, first, want uint64 }{
		{next: 1, first: 4, want: 4},
		{next: 1, first: 5, want: 5},
		{next: 3*blockSize + 100, first: 4, want: 4},
		{next: 4*blockSize - 100, first: 4, want: 6}, // the other server may have gone beyond its block
		{next: 4 * blockSize, first: 4, want: 6},
		{next: 8*blockSize + 1, first: 5, want: 9},
	} {
		change, err := planBump(mailbox.Folder{UIDNext: mailbox.Number(c.next)}, c.first)
		if got := uint64(change.MinUIDNext); got != c.want*blockSize || err != nil {
			t.Errorf("%+v: got UID %d, error %v", c, got, err)
		}
	}
}

func TestBumpKeepsTheLowBitsOfTheModSeq(t *testing.T) {
	for old, want := range map[mailbox.Number]mailbox.Number{7: 4<<32 + 7, 2<<32 + 7: 4<<32 + 7, 4<<32 + 7: 5<<32 + 7} {
		if change, err := planBump(mailbox.Folder{UIDNext: 1, HighestModSeq: old}, 4); change.MinHighestModSeq != want || err != nil {
			t.Errorf("%#x was bumped to %#x, want %#x, error %v", old, change.MinHighestModSeq, want, err)
		}
	}
}

func TestBumpFailsWhenUIDsAreExhausted(t *testing.T) {
	if change, err := planBump(mailbox.Folder{UIDNext: 1<<32 - blockSize}, 4); err == nil {
		t.Errorf("got %+v", change)
	}
}

func TestStampOfADeliveryCanOnlyAdvanceTheBlockALittle(t *testing.T) {
	for stamp, want := range map[string]uint64{"0": 5, "2": 5, "3": 7, "3; repeated": 7, "60000": 5, "-3": 5, "x": 5, "": 5} {
		if got := chooseBlock(5, stamp); got != want {
			t.Errorf("%q: got block %d, want %d", stamp, got, want)
		}
	}
}

func newTestRequest(t *testing.T) *request { return &request{currentStateDir: t.TempDir()} }

func TestMissingRoleMeansASingleServer(t *testing.T) {
	if got, err := newTestRequest(t).readRole(); !got.isSingleServer() || err != nil {
		t.Errorf("got %+v and %v", got, err)
	}
}

func TestCorruptRoleIsAnError(t *testing.T) {
	r := newTestRequest(t)
	for _, text := range []string{"", "4", "0 0", "four 0"} {
		if err := os.WriteFile(filepath.Join(r.currentStateDir, RoleFile), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		if got, err := r.readRole(); err == nil {
			t.Errorf("%q: got %+v", text, got)
		}
	}
}

func TestCorruptRemovalRecordIsAnError(t *testing.T) {
	a := &account{request: newTestRequest(t), user: "ann"}
	a.StateDir = t.TempDir()
	if isRemoved, err := a.wasForRemovedUser(mail.ID{}); isRemoved || err != nil {
		t.Errorf("without a record: got %t, %v; want false, nil", isRemoved, err)
	}

	if err := a.recordRemoval(a.user, "garbage"); err != nil {
		t.Fatal(err)
	}
	if isRemoved, err := a.wasForRemovedUser(mail.ID{}); isRemoved || err == nil {
		t.Errorf("with a corrupt record: got %t, %v; want false and an error", isRemoved, err)
	}
}

func TestAnnouncedRoleIsRead(t *testing.T) {
	r := newTestRequest(t)
	if err := r.announceRole(t.Context(), 4, 0); err != nil {
		t.Fatal(err)
	}
	if got, err := r.readRole(); got != (role{block: 4}) || err != nil {
		t.Errorf("got %+v and %v", got, err)
	}
}

func TestAdvancingARoleNeitherLowersNorOpensIt(t *testing.T) {
	r := newTestRequest(t)
	err := errors.Join(r.writeRole(role{block: 5, closedUntil: 99}), r.advanceRole(t.Context(), 9), r.advanceRole(t.Context(), 7))
	if got, _ := r.readRole(); got != (role{block: 9, closedUntil: 99}) || err != nil {
		t.Errorf("got %+v and %v", got, err)
	}
}

func TestOwnerCannotBeRootOrInvalid(t *testing.T) {
	for _, uid := range []string{"0", "root", "", "-1", "no-such-user", "4294967296", "4294967295"} {
		if o, err := parseOwner(uid, "5000"); err == nil {
			t.Errorf("%q: got %+v", uid, o)
		}
	}
}

func TestOwnerCanHaveANameThatOnlyLDAPKnows(t *testing.T) {
	const getent = `#!/bin/sh
case $* in
"passwd -- ldap-mail") echo 'ldap-mail:*:5000:100::/:/bin/false' ;;
"group -- domain users") echo 'domain users:*:6000:' ;;
esac
`
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if err := os.WriteFile(filepath.Join(dir, "getent"), []byte(getent), 0o755); err != nil {
		t.Fatal(err)
	}

	if got, err := parseOwner("ldap-mail", "domain users"); got != (owner{uid: 5000, gid: 6000}) || err != nil {
		t.Errorf("got %+v and %v", got, err)
	}
}

func TestOwnerCannotReadAFileOfRoot(t *testing.T) {
	if !isRoot() {
		t.Skip("needs root")
	}
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, nil, 0o640); err != nil {
		t.Fatal(err)
	}
	read := func() error {
		_, err := os.ReadFile(secret)
		return err
	}

	if err := (owner{uid: 4711, gid: 4711}).impersonate(read); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("read as the owner: got %v, want a permission error", err)
	}
	if err := read(); err != nil {
		t.Errorf("read after impersonate returned: %v", err)
	}
}

func TestBumpWaitsWhileAllSlotsAreTaken(t *testing.T) {
	r := newTestRequest(t)
	for number := range numSlots() {
		s := r.openSlot(number)
		defer s.release()
		if !files.TryLock(s.file) {
			t.Fatalf("cannot lock slot %d", number)
		}
	}

	if _, isFree := r.tryAcquireSlot(); isFree {
		t.Error("tryAcquireSlot succeeded with all slots taken")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := r.awaitSlot(ctx, forService); err == nil {
		t.Error("awaitSlot succeeded with all slots taken")
	}
}

func TestExemptionRequiresMatchingBlockUserAndCounters(t *testing.T) {
	r, inbox := newTestRequest(t), []mailbox.Folder{{GUID: "a1", UIDNext: 7}}
	if err := r.storeExemptions([]string{"4", string(mailbox.NewExemption("ann", inbox))}); err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct {
		user    string
		folders []mailbox.Folder
		block   uint64
		want    bool
	}{
		"as the service has seen it": {user: "ann", folders: inbox, block: 4, want: true},
		"a later activation":         {user: "ann", folders: inbox, block: 44},
		"another user":               {user: "bob", folders: inbox, block: 4},
		"a restored backup":          {user: "ann", folders: []mailbox.Folder{{GUID: "a1", UIDNext: 6}}, block: 4},
		"an empty disk":              {user: "ann", block: 4},
	} {
		if got := r.isExempt(c.user, c.folders, c.block); got != c.want {
			t.Errorf("%s: isExempt = %t", name, got)
		}
	}
}
