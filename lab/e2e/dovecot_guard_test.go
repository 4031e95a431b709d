//go:build e2e

package e2e

import (
	"slices"
	"strings"
	"testing"
)

// These tests cover the guard, which quarantines mail that replication has
// removed unless it exists elsewhere or is known to be deleted.

const guardWarning = "no record of their deletion"

// failingSyncs is a script for syncPeer.sync that makes "doveadm sync" fail.
const failingSyncs = `case " $* " in *" sync "*) exit 75;; esac`

// syncWithAudit runs the round that includes the daily scan and audit.
func (d syncPeer) syncWithAudit(passive syncPeer) (log string) {
	d.t.Helper()
	const forgetLastScan = `s/"ReadAt":"[^"]*"/"ReadAt":null/`
	runCommand(d.t, "find", d.dir, "-name", "*.json", "-exec", "sed", "-i", forgetLastScan, "{}", "+")

	out, err := d.sync(passive, "")
	if err != nil {
		d.t.Fatalf("dovecot sync: %v:\n%s", err, out)
	}
	return out
}

func (d syncPeer) expectQuietAudit(passive syncPeer) {
	d.t.Helper()
	if out := d.syncWithAudit(passive); strings.Contains(out, guardWarning) {
		d.t.Errorf("the audit raised an alarm:\n%s", out)
	}
}

// listHidden returns the subjects in the hidden folders that match pattern.
func (d syncPeer) listHidden(pattern string) []string {
	out := d.doveadm("", "-f", "flow", "fetch", "-u", "ann", "hdr.subject", "mailbox", "Mailraft//Removed/"+pattern)
	return slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(out, "hdr.subject=", "")))
}

func (d syncPeer) expectHidden(pattern string, want ...string) {
	d.t.Helper()
	if got := d.listHidden(pattern); !slices.Equal(got, want) {
		d.t.Errorf("%s has %q, want %q", pattern, got, want)
	}
}

// interruptReseed leaves b's mailbox archived, before anything is copied again.
func interruptReseed(a, b syncPeer) {
	a.t.Helper()
	b.restoreAfter(func() {
		a.save("INBOX", 3, firstDelivery, "\ntext\n")
		a.mustSync(b)
	})
	if out, err := a.sync(b, failingSyncs); err == nil || !strings.Contains(out, "archiving damaged mailbox") {
		a.t.Fatalf("want an archive and a failure, got %v:\n%s", err, out)
	}
}

func TestDovecotSyncHoldsMailUntilAReseedHasFinished(t *testing.T) {
	forEachFormat(t, func(t *testing.T, a, b syncPeer) {
		a.save("INBOX", 1, firstDelivery, "\ntext\n")
		a.save("Work", 2, "", "\ntext\n")
		a.mustSync(b)

		interruptReseed(a, b)
		b.expectHidden("held-*", "1", "2")
		if strings.HasSuffix(t.Name(), "maildir") { // held mail must be hard linked
			runCommand(t, "sh", "-c", `! find "$0" -path '*/.held-*' -name '*,S=*' -links 1 | grep .`, b.home("ann"))
		}

		a.expectQuietAudit(b)
		b.expectVisible("1 INBOX", "2 Work", "3 INBOX")
		b.expectHidden("*")
		if folders := b.doveadm("", "mailbox", "list", "-u", "ann", "Mailraft//Removed/held-*"); folders != "" {
			t.Errorf("these folders remain: %s", folders)
		}
	})
}

func TestDovecotSyncRecoversMailThatIsLostDuringAReseed(t *testing.T) {
	forEachFormat(t, func(t *testing.T, a, b syncPeer) {
		a.save("INBOX", 1, firstDelivery, "\ntext\n")
		a.save("Work", 2, "", "\ntext\n")
		a.save("Work", 4, "", "\ntext\n")
		a.imap("SELECT Work", `STORE 1 +FLAGS \Flagged`)
		a.mustSync(b)

		interruptReseed(a, b)
		a.imap("SELECT Work", `STORE 2 +FLAGS \Deleted`, "CLOSE")
		a.expungeWithoutTombstones("subject", "2")
		if out, err := a.sync(b, ""); err != nil || !strings.Contains(out, guardWarning) {
			t.Fatalf("want a warning, got %v:\n%s", err, out)
		}
		a.expectQuarantine("ann running 1 0")

		a.decideWithService(b, "recover", "ann")
		a.expectQuarantine()
		for _, d := range []syncPeer{a, b} {
			d.expectVisible("1 INBOX", `2 Work \Flagged`, "3 INBOX")
			d.expectHidden("held-*")
		}
	})
}

// The tombstone from the deleted folder masks the loss, so the push removes the
// message from the passive server.
func TestDovecotSyncRecoversMailThatAPushHasWronglyRemoved(t *testing.T) {
	forEachFormat(t, func(t *testing.T, a, b syncPeer) {
		a.save("INBOX", 1, firstDelivery, "\ntext\n")
		a.save("INBOX", 2, firstDelivery, "\ntext\n")
		a.imap()
		a.mustSync(b)

		a.expungeWithoutTombstones("subject", "1")
		a.save("Brief", 3, "", "\ntext\n")
		a.imap("DELETE Brief")
		a.mustSync(b)
		b.expectVisible("2 INBOX")

		a.syncWithAudit(b)
		a.expectQuarantine("ann running 1 0")
		a.decideWithService(b, "recover", "ann")
		a.expectQuietAudit(b)
		a.expectVisible("1 INBOX", "2 INBOX")
		b.expectVisible("1 INBOX", "2 INBOX")
	})
}

func TestDovecotSyncAuditsAnOrdinaryDayWithoutAlarm(t *testing.T) {
	forEachFormat(t, func(t *testing.T, a, b syncPeer) {
		for n, folder := range []string{"INBOX", "INBOX", "INBOX", "INBOX", "INBOX", "Work", "Old"} {
			a.save(folder, n+1, firstDelivery, "\ntext\n")
		}
		a.mustSync(b)
		runJob := func(job string) { a.doveadm("", strings.Fields(job)...) }

		a.imap("SELECT INBOX", "MOVE 1 Trash", `STORE 1 +FLAGS \Deleted`, "COPY 2 Work", "CLOSE", "DELETE Old")
		a.mustSync(b)
		runJob("expunge -u ann mailbox Trash all")
		runJob("move -u ann Work mailbox INBOX subject 4")
		a.mustSync(b)
		a.imap("SELECT INBOX", `STORE 2 +FLAGS \Deleted`, "CLOSE")
		runJob("expunge -u ann mailbox Expunged subject 5")
		a.mustSync(b)
		a.expectQuietAudit(b)

		// A week later, Expunged has expired. A merge overlaps with a cron job.
		a.expungeWithoutTombstones("mailbox", expunged, "all")
		a.mustSync(b)
		b.imap("SELECT Work", `STORE 1 +FLAGS \Deleted`, "CLOSE")
		if _, err := a.sync(b, failingSyncs); err == nil {
			t.Fatal("the merge unexpectedly succeeded")
		}
		runJob("expunge -u ann mailbox Work subject 4")
		a.expectQuietAudit(b)

		// Only the ledger still knows why the merge removed message 6.
		a.expungeWithoutTombstones("mailbox", expunged, "all")
		a.expectQuietAudit(b)
		a.expectQuarantine()
		b.expectVisible("3 INBOX", "3 Work")
		if kept := a.listHidden("mail"); !slices.Contains(kept, "1") || !slices.Contains(kept, "6") {
			t.Errorf("the hidden folder has %q, want 1 and 6 until they expire", kept)
		}
	})
}

// expungeWithoutTombstones removes the messages that match a query, as a lost
// file or autoexpunge does. Unlike deleting files, it works for any format.
func (d syncPeer) expungeWithoutTombstones(query ...string) {
	d.t.Helper()
	if query[0] != "mailbox" {
		query = append([]string{"mailbox", "*"}, query...)
	}
	setting := byVersion("plugin/lazy_expunge", "*/lazy_expunge_mailbox") + "="
	d.doveadm("", append([]string{"-o", setting, "expunge", "-u", "ann"}, query...)...)
}
