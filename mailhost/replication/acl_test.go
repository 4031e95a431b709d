package replication

import (
	"context"
	"errors"
	"testing"
	"time"

	"mailraft/mailhost/doveadm"
)

// newSubfolderJob returns a job for a mailbox with a folder that both servers
// have, but the checkpoint doesn't. isShared says where Bob can read it. The
// local server is active, and every sync fails.
func newSubfolderJob(t *testing.T, isShared *[2]bool, last checkpoint) *job {
	m := newMailbox(t, scriptedServers(func(s Side, c doveadm.Command) (string, error) {
		switch {
		case c.Name == "mailbox status":
			return `[{"mailbox":"Team/HR","guid":"1","uidnext":"1"}]`, nil
		case c.Name == "acl get" && isShared[s]:
			return `[{"id":"user=bob","global":"","rights":"read"}]`, nil
		case c.Name == "acl set", c.Name == "acl delete":
			isShared[s] = c.Name == "acl set"
		case c.Name == "sync":
			return "", broken
		}
		return "[]", nil
	}), last)
	m.site.MayShare, m.site.HasACLPlugin = true, true
	m.site.ReadActivation = func(context.Context) (uint64, error) { return 1, nil }
	return m.newJob(Request{Activation: 1, Active: Local, Began: time.Now(), Meter: new(Meter)})
}

func TestFailedPushLeavesNoInheritedACL(t *testing.T) {
	isShared := [2]bool{Peer: true}
	j := newSubfolderJob(t, &isShared, checkpoint{})
	f, _ := j.readFolders(t.Context())

	if err := j.push(t.Context(), f, nil, fullPush); !errors.Is(err, broken) || isShared != [2]bool{} {
		t.Errorf("got error %v and sharing %v, want the sync's error and no sharing", err, isShared)
	}
}

// The push created the folder on the server that's now active.
func TestMergeRemovesAnACLLeftByAnInterruptedPush(t *testing.T) {
	isShared := [2]bool{Local: true}
	j := newSubfolderJob(t, &isShared, checkpoint{UnfinishedPush: unfinishedPush{To: Local, SeenAt: time.Now()}})
	f, _ := j.readFolders(t.Context())

	spreadACL := func(context.Context) error {
		isShared[Peer] = true
		return broken
	}
	if err := j.keepingACLs(t.Context(), f, spreadACL); !errors.Is(err, broken) || isShared != [2]bool{} {
		t.Errorf("got error %v and sharing %v, want the sync's error and no sharing", err, isShared)
	}
}
