//go:build e2e

package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/page"
	"mailraft/store/backup"
)

// A backup is taken under load, and then all three members are lost. After the
// restore, nothing may be delivered until the queues are resumed, and then all
// mail from before the backup must be delivered exactly once. Lost mailboxes
// are restored from the Safety Net.
func TestBackup(t *testing.T) {
	t.Parallel()
	b := startBoundary(t, nil)
	s := b.newSender(60, 6, 0)
	s.Run(b.ctx)
	b.awaitEmptyQueue()
	b.cli("queue", "suspend", "db/DB1")
	s.Run(b.ctx)
	before, err := s.Ledger.Audit(b.mailDir())
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "boundary.backup")
	saved := b.saveUnderLoad(file)
	b.loseAllMembers()
	b.restoreFrom(file)

	savedAt := saved.Backup.Time.Std().Local().Format(time.RFC3339)
	if out, err := b.CLI(b.ctx, "status"); err == nil || !strings.Contains(out, "restored from the backup taken at "+savedAt) {
		t.Errorf("status: %v\n%s", err, out)
	}
	if a, err := s.Ledger.Audit(b.mailDir()); err != nil || a.Delivered != before.Delivered {
		t.Errorf("mail was delivered before the queues were resumed: %+v, %v; at the backup: %+v", a, err, before)
	}
	b.cli("queue", "resume", "--all")
	b.cli("queue", "resume", "db/DB1")
	if a := b.audit(s.Ledger); a.Duplicates > a.Explained {
		t.Errorf("%d duplicates", a.Duplicates)
	}
	b.awaitEmptyQueue()
	b.deleteMailboxes()
	b.cli("resubmit", "add", "--database", "DB1", "--reason", "the mailboxes were lost too")
	b.audit(s.Ledger)
	b.eventually("all members have the same state", func() error {
		if out, err := b.CLI(b.ctx, "state", "hash"); err != nil {
			return errors.New(out)
		}
		return nil
	})
}

// savedBackup is the output of "mailraft snapshot save".
type savedBackup struct {
	Backup   backup.Header  `json:"backup"`
	Contents backup.Trailer `json:"contents"`
}

// saveUnderLoad writes a backup while clients send mail, and checks the file.
func (b *boundary) saveUnderLoad(file string) (saved savedBackup) {
	b.t.Helper()
	stop := b.sendInBackground(b.newSender(0, 4, 20*time.Millisecond))
	out := b.cli("snapshot", "save", file, "-o", "json")
	stop()
	if err := json.Unmarshal([]byte(out), &saved); err != nil || saved.Contents.Absent != 0 || saved.Contents.Counts.Active < 60 {
		b.t.Fatalf("%v\n%s", err, out)
	}
	info, err := os.Stat(file)
	if err != nil || info.Mode().Perm() != 0o600 {
		b.t.Errorf("%v, %v", info, err)
	}
	if out, errs, code := b.runMailraft("snapshot", "inspect", file); code != 0 || !strings.Contains(out, saved.Contents.SHA256) || !strings.Contains(out, "DB1") {
		b.t.Errorf("inspect: %d\n%s%s", code, out, errs)
	}
	return saved
}

// loseAllMembers kills all members and deletes their data.
func (b *boundary) loseAllMembers() {
	b.t.Helper()
	for _, m := range b.Members {
		b.kill(m)
		for _, name := range []string{"identity", "state", "content", "raft", "snapshots", "LOCK"} {
			if err := os.RemoveAll(filepath.Join(m.Dir, name)); err != nil {
				b.t.Fatal(err)
			}
		}
	}
}

// restoreFrom restores the first member from a backup and joins the others to it.
func (b *boundary) restoreFrom(file string) {
	b.t.Helper()
	began := time.Now()
	first := b.Members[0]
	if out, errs, code := b.runMailraft("snapshot", "restore", file, "--config", first.Config, "--reason", "fire"); code != 0 || !strings.Contains(out, "Delivery is suspended") {
		b.t.Fatalf("restore: %d\n%s%s", code, out, errs)
	}
	b.startMember(first)
	b.eventually("the restored member is the leader", func() error {
		_, err := b.Leader(b.ctx)
		return err
	})
	for _, m := range b.Members[1:] {
		if err := b.Replace(b.ctx, m); err != nil {
			b.t.Fatal(err)
		}
	}
	b.awaitReady()
	b.t.Logf("three members again %s after the loss", time.Since(began).Round(time.Millisecond))
}

// deleteMailboxes deletes all of DB1's mailboxes. It keeps the copy's
// directory, which delivery requires.
func (b *boundary) deleteMailboxes() {
	b.t.Helper()
	boxes, err := filepath.Glob(filepath.Join(b.mailDir(), "DB1", "a", "*"))
	if err != nil || len(boxes) == 0 {
		b.t.Fatal(boxes, err)
	}
	for _, box := range boxes {
		if err := os.RemoveAll(box); err != nil {
			b.t.Fatal(err)
		}
	}
}

// The commands in docs/queue/recovery.md must save an encrypted
// backup and restore a cluster from it.
func TestEncryptedBackup(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{Members: 1, Params: slowTakeover})
	b.cli("queue", "suspend", "db/DB1")
	s := b.newSender(3, 1, 0)
	s.Run(b.ctx)
	guide := page.Read(t, "queue/recovery")
	dir, m := t.TempDir(), b.Members[0]
	runDocumented := func(start string) {
		t.Helper()
		command := strings.Replace(guide.Line(start), "restore -", "restore --config "+m.Config+" -", 1)
		cmd := exec.CommandContext(b.ctx, "bash", "-o", "pipefail", "-c", command)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(exe)+":"+os.Getenv("PATH"), "MAILRAFT_SOCKET="+m.Socket)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
	}
	runDocumented("age-keygen")
	runDocumented("mailraft snapshot save - ")
	if file, err := os.ReadFile(filepath.Join(dir, "backup.age")); err != nil || bytes.Contains(file, []byte(s.From)) {
		t.Errorf("the backup is missing, or reveals the sender: %v", err)
	}
	b.loseAllMembers()
	runDocumented("age -d ")
	b.startMember(m)
	b.awaitReady()
	b.cli("queue", "resume", "--all")
	b.cli("queue", "resume", "db/DB1")
	b.audit(s.Ledger)
}
