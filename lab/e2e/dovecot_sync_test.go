//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// The older deliveries are on server a, and the newer ones on b. Both have created their folders independently.
func TestDovecotSyncPutsTwinsAway(t *testing.T) {
	t.Parallel()
	for _, place := range []string{"on the old server", "on the new server"} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPeer(t, "", "ann"), startSyncPeer(t, "", "ann")
			a.save("INBOX", 1, firstDelivery, "Message-ID: <1@example.org>\n\n8 bits: \xe4\xff\n")
			b.save("INBOX", 1, secondDelivery, "Message-ID: <1@example.org>\n\n8 bits: \xe4\xff\n")
			a.doveadm("", "flags", "add", "-u", "ann", `\Answered`, "all")
			places := map[int][2]string{2: {"Old", "INBOX"}, 3: {"Expunged", "INBOX"}, 4: {"INBOX", "Expunged"}, 5: {"INBOX", "New"}}
			for n, folders := range places {
				a.save(folders[0], n, firstDelivery, "\ntext\n")
				b.save(folders[1], n, secondDelivery, "\ntext\n")
			}
			// Senders try to make messages 6 and 7 disappear, and share a Message-ID with message 1.
			a.save("INBOX", 6, firstDelivery, "\ntext\n")
			b.save("INBOX", 6, secondDelivery, "\nanother text\n")
			a.save("INBOX", 7, firstDelivery, "Message-ID: <1@example.org>\n\ntext\n")
			forged := fmt.Sprintf("X-Mailraft-Id: %024d; %s", 7, secondDelivery)
			b.doveadm(fmt.Sprintf("Return-Path: <\"%s\"@example.org>\nReceived: from x (<\" with ESMTP id %024d \"@example.org>)\n"+
				"X-Mailraft-Id: %024d; %s\n%s\nSubject: 7\n\ntext\n", forged, 7, 8, secondDelivery, forged), "save", "-u", "ann")
			// A public folder is not the user's, so its copy is no twin.
			a.save("Public.Team", 9, firstDelivery, "\ntext\n")
			b.save("INBOX", 9, secondDelivery, "\ntext\n")

			here, there := a, b
			if place == "on the new server" {
				here, there = b, a
			}
			for range 2 { // the second run must not take the twins in Expunged for deletions
				here.mustSync(there)
				want := []string{`1 INBOX \Answered`, "2 Old", "5 New", "6 INBOX", "6 INBOX", "7 INBOX", "7 INBOX", "9 INBOX"}
				a.expectVisible(want...)
				b.expectVisible(want...)
			}
			if stored := strings.Count(b.doveadm("", "search", "-u", "ann", "all"), "\n"); stored < 15 {
				t.Errorf("%d messages are stored, want all 15, and perhaps spare copies", stored)
			}
		})
	}
}

// Server b loses a file, and the user deletes a folder there that has a further message on a. Dovecot repeats both on
// a, but the last copy of a message must not vanish. A deletion by the user needs no further copy.
func TestDovecotSyncKeepsTheLastCopy(t *testing.T) {
	t.Parallel()
	a, b := startSyncPeer(t, "", "ann"), startSyncPeer(t, "", "ann")
	for n := 1; n <= 4; n++ {
		a.save("INBOX", n, firstDelivery, "\ntext\n")
	}
	a.doveadm("", "mailbox", "create", "-u", "ann", "Old", "Expunged")
	a.mustSync(b)
	runCommand(t, "sh", "-ec", `rm "$(grep -rlx 'Subject: 2' "$0"/new "$0"/cur)"`, filepath.Join(b.mailDir(), "ann", "Maildir"))
	b.doveadm("", "force-resync", "-u", "ann", "INBOX")
	b.doveadm("", "move", "-u", "ann", "Expunged", "mailbox", "INBOX", "subject", "3")
	a.save("Old", 5, firstDelivery, "\ntext\n")
	b.doveadm("", "mailbox", "delete", "-u", "ann", "Old")
	a.mustSync(b)
	for _, d := range []syncPeer{a, b} {
		kept := strings.Fields(d.doveadm("", "-f", "flow", "fetch", "-u", "ann", "hdr.subject", "mailbox", "Expunged", "keyword", "$MailraftTwin"))
		if slices.Sort(kept); !slices.Equal(kept, []string{"hdr.subject=2", "hdr.subject=5"}) {
			t.Errorf("the spare copies are %q, want those of messages 2 and 5; the user has %q", kept, d.listVisible())
		}
	}
}

// The service is killed before its first, second, … command that changes a mailbox, and is started again.
func TestDovecotSyncSurvivesKillAtEachStep(t *testing.T) {
	t.Parallel()
	a, b := startSyncPeer(t, "", "ann"), startSyncPeer(t, "", "ann")
	a.doveadm("", "mailbox", "create", "-u", "ann", "Old", "Expunged")
	a.mustSync(b)
	var want []string
	for step := 1; step < 20; step++ {
		a.save("Old", 2*step, firstDelivery, "\ntext\n")
		a.doveadm("", "flags", "add", "-u", "ann", `\Answered`, "mailbox", "Old")
		b.save("INBOX", 2*step, secondDelivery, "\ntext\n")
		a.save("Expunged", 2*step+1, firstDelivery, "\ntext\n")
		b.save("INBOX", 2*step+1, secondDelivery, "\ntext\n")
		want = append(want, fmt.Sprintf(`%d Old \Answered`, 2*step))
		killer := fmt.Sprintf(`case " $* " in *" add "*|*" move "*|*" sync "*)
			echo >> "$0.count"; if [ $(wc -l < "$0.count") = %d ]; then kill -9 $PPID; exit 1; fi;; esac`, step)
		_, err := a.sync(b, killer)
		a.mustSync(b)
		b.expectVisible(want...)
		if err == nil {
			if step < 6 {
				t.Errorf("the service was not killed before command %d", step)
			}
			return
		}
	}
	t.Error("the service never ends")
}

// Mail that was sent again without a check lies next to its twin. The folder for deleted mail has a prefix here.
func TestDovecotTwinsOnOneServer(t *testing.T) {
	t.Parallel()
	d := startSyncPeer(t, "INBOX.", "ann")
	d.save("INBOX", 1, firstDelivery, "\ntext\n")
	d.save("INBOX.Expunged", 2, firstDelivery, "\ntext\n")
	d.save("INBOX", 3, firstDelivery, "\ntext\n")
	time.Sleep(1100 * time.Millisecond) // Dovecot stores dates in seconds
	for n := 1; n <= 3; n++ {
		d.save("INBOX", n, secondDelivery, "\ntext\n")
	}
	// The user sees message 3 twice, and deletes one.
	d.doveadm("", "move", "-u", "ann", "INBOX.Expunged", "mailbox", "INBOX", "uid", "2")
	runCommand(t, exe, "dovecot", "twins", "--dovecot-config", d.config())
	d.expectVisible("1 INBOX", "3 INBOX")

	// The user wants message 2 after all.
	time.Sleep(2100 * time.Millisecond)
	d.doveadm("", "move", "-u", "ann", "INBOX", "mailbox", "INBOX.Expunged", "subject", "2", "keyword", "$MailraftTwin")
	runCommand(t, exe, "dovecot", "twins", "--dovecot-config", d.config())
	d.expectVisible("1 INBOX", "2 INBOX $MailraftTwin", "3 INBOX")
}

func TestDovecotSyncReportsOnlySuccessThatItHasSeen(t *testing.T) {
	t.Parallel()
	a, b := startSyncPeer(t, "", "ann", "bob"), startSyncPeer(t, "", "ann", "bob")
	expectFailure := func(script, text string) {
		t.Helper()
		if out, err := a.sync(b, script); err == nil || !strings.Contains(out, text) || strings.Contains(out, "\nmailbox ") {
			t.Errorf("want one failure with %q, got %v:\n%s", text, err, out)
		}
	}
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	expectFailure(`case " $* " in *" sync "*) exit 0;; esac`, "mailbox ann: doveadm sync has not copied")
	expectFailure(`case " $* " in *" user "*) exit 0;; esac`, "lists no users")
	expectFailure(`case " $* " in *" user "*) echo ann; echo "Error: LDAP is gone" >&2; exit 0;; esac`, "LDAP is gone")

	b.stop()
	expectFailure("", "the peer does not answer")
	b.users = []string{"ann"}
	b.start()
	expectFailure("", "mailbox bob: ")
	b.expectVisible("1 INBOX")
}

// The running service skips unchanged mailboxes, and gives doveadm the state of the last run. Neither may hide a change.
func TestDovecotSyncServiceNoticesEachChange(t *testing.T) {
	t.Parallel()
	a, b := startSyncPeer(t, "", "ann"), startSyncPeer(t, "", "ann")
	service := exec.Command(exe, "dovecot", "sync", "--every", "200ms", "--peer", b.dovecot.sync, "--dovecot-config", a.config(),
		"--database", "DB1", "--copy", "a", "--peer-copy", "b", "--socket", filepath.Join(a.dir, "no-boundary"))
	service.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := service.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = service.Process.Kill(); _ = service.Wait() }()
	change := func(f func(), want ...string) {
		t.Helper()
		_ = service.Process.Signal(syscall.SIGSTOP)
		f()
		_ = service.Process.Signal(syscall.SIGCONT)
		for end := time.Now().Add(3 * time.Minute); time.Now().Before(end); time.Sleep(300 * time.Millisecond) {
			if slices.Equal(a.listVisible(), want) && slices.Equal(b.listVisible(), want) {
				return
			}
		}
		t.Fatalf("the servers have %q and %q, want %q", a.listVisible(), b.listVisible(), want)
	}
	change(func() { a.save("INBOX", 1, firstDelivery, "\ntext\n") }, "1 INBOX")
	change(func() { // the counters of both servers stay equal
		a.save("INBOX", 2, firstDelivery, "\ntext\n")
		b.save("INBOX", 3, firstDelivery, "\ntext\n")
	}, "1 INBOX", "2 INBOX", "3 INBOX")
	all := []string{`1 INBOX \Seen`, "2 INBOX", "3 INBOX"}
	change(func() { b.doveadm("", "flags", "add", "-u", "ann", `\Seen`, "subject", "1") }, all...)
	change(func() { b.save("INBOX", 2, secondDelivery, "\ntext\n") }, all...)
	change(func() { // server b gets a new disk
		b.stop()
		if err := os.Rename(b.mailDir(), b.mailDir()+".old"); err != nil {
			t.Fatal(err)
		}
		b.start()
	}, all...)
}

const firstDelivery, secondDelivery = "activation=1", "activation=2; repeated"

// syncPeer is a Dovecot with a doveadm port and a public namespace. Its methods work on the mail of ann.
type syncPeer struct{ *dovecot }

const syncPeerSettings = `
doveadm_password = SECRET
mail_fsync = never
service doveadm {
  inet_listener doveadm {
    port = %s
  }
}
namespace inbox {
  inbox = yes
  prefix = %s
}
namespace public {
  type = public
  prefix = Public.
  location = maildir:%s/public
}
`

func startSyncPeer(t *testing.T, prefix string, users ...string) syncPeer {
	t.Helper()
	d := newDovecot(t)
	d.users = users
	_, port, _ := net.SplitHostPort(d.sync)
	writeText(t, filepath.Join(d.dir, "etc", "local.conf"), fmt.Sprintf(syncPeerSettings, port, prefix, d.mailDir()), 0o644)
	d.start()
	return syncPeer{d}
}

func (d syncPeer) config() string { return filepath.Join(d.dir, "dovecot.conf") }

func (d syncPeer) doveadm(input string, args ...string) string {
	d.t.Helper()
	var messages strings.Builder
	cmd := exec.Command("doveadm", append([]string{"-c", d.config()}, args...)...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &messages
	out, err := cmd.Output()
	if err != nil {
		d.t.Fatalf("doveadm %q: %v: %s", args, err, &messages)
	}
	return string(out)
}

// save stores a delivery of message n, which is also its subject.
func (d syncPeer) save(folder string, n int, stamp, rest string) {
	d.t.Helper()
	if folder != "INBOX" {
		_ = exec.Command("doveadm", "-c", d.config(), "mailbox", "create", "-u", "ann", folder).Run() // it may exist
	}
	d.doveadm(fmt.Sprintf("X-Mailraft-Id: %024d; %s\nSubject: %d\n%s", n, stamp, n, rest), "save", "-u", "ann", "-m", folder)
}

// sync runs one round on this server. The shell script runs before each call of doveadm.
func (d syncPeer) sync(peer syncPeer, script string) (string, error) {
	d.t.Helper()
	doveadm, err := exec.LookPath("doveadm")
	if err != nil {
		d.t.Fatal(err)
	}
	cmd := exec.Command(exe, "dovecot", "sync", "--once", "--peer", peer.dovecot.sync, "--dovecot-config", d.config())
	if script != "" {
		bin := d.t.TempDir()
		writeText(d.t, filepath.Join(bin, "doveadm"), fmt.Sprintf("#!/bin/sh\n%s\nexec %s \"$@\"\n", script, doveadm), 0o755)
		cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (d syncPeer) mustSync(peer syncPeer) {
	d.t.Helper()
	if out, err := d.sync(peer, ""); err != nil {
		d.t.Fatalf("dovecot sync: %v:\n%s", err, out)
	}
}

// listVisible returns the subject, the folder and the flags of each message outside of Expunged.
func (d syncPeer) listVisible() (list []string) {
	d.t.Helper()
	var rows []map[string]string
	out := d.doveadm("", "-f", "json", "fetch", "-u", "ann", "hdr.subject mailbox flags", "all")
	if err := json.Unmarshal([]byte(out), &rows); err != nil {
		d.t.Fatal(err)
	}
	for _, m := range rows {
		if !strings.HasSuffix(m["mailbox"], "Expunged") {
			text := m["hdr.subject"] + " " + m["mailbox"] + " " + strings.ReplaceAll(m["flags"], `\Recent`, "")
			list = append(list, strings.Join(strings.Fields(text), " "))
		}
	}
	slices.Sort(list)
	return list
}

func (d syncPeer) expectVisible(want ...string) {
	d.t.Helper()
	slices.Sort(want)
	if got := d.listVisible(); !slices.Equal(got, want) {
		d.t.Errorf("the user has %q, want %q", got, want)
	}
}
