//go:build e2e

// Shards must partition the mail while the cluster still looks like a single
// system to its administrator. These tests start up to nine members, so they
// only run under "make shapes".

package e2e

import (
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/ledger"
	"mailraft/lab/internal/page"
)

// With three shards, each member must store a third of the mail, and a replaced
// member must copy only that third. Searches, "database verify" and
// resubmission must cover all shards.
func TestShapeWithThreeShards(t *testing.T) {
	one := startWithMail(t, 1)
	allBytes, allTime := one.measureReplacement()
	one.Stop()

	b := startWithMail(t, 3)
	for _, m := range b.Members {
		share := float64(len(readStored(m))) / float64(b.sent.Accepted())
		t.Logf("FIGURE %s stores %.1f %% of %d messages", m.Name, 100*share, b.sent.Accepted())
		checkThird(t, "the mail on "+m.Name, share)
	}
	bytes, took := b.measureReplacement()
	t.Logf("FIGURE a replaced member copies %d MB in %.1f s with one shard, and %d MB in %.1f s with three: %.2f of the time",
		allBytes/1e6, allTime.Seconds(), bytes/1e6, took.Seconds(), took.Seconds()/allTime.Seconds())
	checkThird(t, "the mail that a replaced member copies", float64(bytes)/float64(allBytes))
	b.checkSearches()
	b.checkResubmission()
	b.checkSameState()
}

func checkThird(t *testing.T, what string, share float64) {
	t.Helper()
	if math.Abs(3*share-1) > 0.05 {
		t.Errorf("%s is %.3f of all mail, want a third within 5 %%", what, share)
	}
}

// filledBoundary is a cluster that has already delivered mail.
type filledBoundary struct {
	*boundary
	sent *ledger.Ledger
}

// startWithMail starts shards of three members each and spreads 270 MB of mail
// evenly across the members. Copying is throttled so that the volume of mail
// dominates replacement time, as it would with terabytes.
func startWithMail(t *testing.T, shards int) filledBoundary {
	t.Helper()
	copySlowly := func(_ int, text string) string { return text + "\n[content]\nrefill-rate = \"4MiB\"\n" }
	b := startWithOptions(t, loopback.Options{Members: 3 * shards, Shards: shards, Params: slowTakeover, EditConfig: copySlowly})
	c := b.newStrictClient(b.Domain, 75_000)
	var sessions sync.WaitGroup
	for _, m := range b.Members {
		sessions.Go(func() { c.send(scaled(3600)/len(b.Members), m) })
	}
	sessions.Wait()
	b.awaitEmptyQueue()
	b.audit(c.Ledger)
	for _, m := range b.Members {
		b.awaitContent(m, time.Now())
	}
	return filledBoundary{boundary: b, sent: c.Ledger}
}

// measureReplacement replaces a member's disk, and returns how many bytes the
// member copies and how long it takes to get all its mail back.
func (b filledBoundary) measureReplacement() (int64, time.Duration) {
	b.t.Helper()
	b.makeLeader(b.Members[0])
	m := b.Members[len(b.Members)-1]
	had := slices.Collect(maps.Keys(readStored(m)))
	began := time.Now()
	if err := b.Replace(b.ctx, m); err != nil {
		b.t.Fatal(err)
	}
	var refill api.Refill
	b.eventually(m.Name+" has copied its mail", func() error {
		status, err := b.Status(b.ctx, m)
		refill = status.Member.Refill
		if err == nil && (refill.Fetched == 0 || refill.Missing > 0 || refill.Counting) {
			err = fmt.Errorf("%+v", refill)
		}
		return err
	})
	took := time.Since(began)
	b.checkStored(had, m)
	b.awaitReady()
	return refill.FetchedBytes, took
}

// checkSearches checks that a single member can find messages from every shard.
func (b filledBoundary) checkSearches() {
	b.t.Helper()
	for _, search := range []string{"message track --sender sender@example.org", "message list --state all"} {
		b.eventually(search+" finds all messages", func() error {
			found := b.cli(strings.Fields(search + " --limit 10000 -o jsonl")...)
			for _, e := range b.sent.Entries() {
				if !strings.Contains(found, e.QueueID) {
					return fmt.Errorf("message %s, which %s accepted, is missing", e.QueueID, e.Target)
				}
			}
			return nil
		})
	}
}

// checkResubmission deletes a mailbox containing mail from every shard.
// "database verify" must report the mail as missing and restore it.
func (b filledBoundary) checkResubmission() {
	b.t.Helper()
	lost, err := b.findMail("user1")
	if err != nil || len(lost) == 0 {
		b.t.Fatalf("the mailbox has %d messages: %v", len(lost), err)
	}
	if err := os.RemoveAll(filepath.Dir(filepath.Dir(lost[0]))); err != nil {
		b.t.Fatal(err)
	}
	out, _ := b.CLI(b.ctx, "database", "verify", "DB1", "--restore") // its exit code says that mail is missing
	if want := fmt.Sprintf("%d of %[1]d messages not found", len(lost)); !strings.Contains(out, want) {
		b.t.Errorf("want %q:\n%s", want, out)
	}
	b.awaitRequests()
	if a := b.audit(b.sent); a.Duplicates > 0 {
		b.t.Errorf("%d messages were delivered twice", a.Duplicates)
	}
	b.cli("database", "verify", "DB1")
}

// A shard is added and removed using the commands in docs/queue/members.md
// while the first shard is receiving mail. No message may be rejected or lost.
func TestShapeGrowsAndShrinks(t *testing.T) {
	b := startBoundary(t, slowTakeover)
	blocks := page.Read(t, "queue/members").Section("Add or remove a shard")
	c, old := b.newStrictClient(b.Domain, 10_000), b.Members
	stop := c.sendInBackground(old...)
	defer stop()

	b.runCommands(blocks[0])
	for range 3 {
		if _, err := b.addMember(2); err != nil {
			t.Fatal(err)
		}
	}
	b.awaitVoters("m1", "m2", "m3", "m4", "m5", "m6")
	b.awaitReady()
	added := b.Members[3:]
	markers := c.send(30, added...)
	for _, m := range added {
		b.eventually(m.Name+" has the mail of its shard", func() error { return verifyStored(markers, m) })
	}

	b.runCommands(blocks[1])
	b.cli("config", "set", "safety-net-hold-time=1s", "--confirm", "dev") // instead of waiting for two days
	for _, m := range added {
		b.awaitDrained(m)
	}
	b.runCommands(blocks[2])
	b.awaitVoters("m1", "m2", "m3")
	for _, m := range added {
		b.dropMember(m)
	}
	stop()
	t.Logf("FIGURE %d messages were accepted while a shard was added and removed", c.Ledger.Accepted())
	b.audit(c.Ledger)
	b.checkSameState()
}

// sendInBackground sends mail to each of the members until stop is called. It's
// safe to call stop more than once.
func (c *strictClient) sendInBackground(to ...*loopback.Member) (stop func()) {
	var isStopped atomic.Bool
	var sessions sync.WaitGroup
	for _, m := range to {
		sessions.Go(func() {
			for !isStopped.Load() && c.b.ctx.Err() == nil {
				c.send(1, m)
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	return func() { isStopped.Store(true); sessions.Wait() }
}
