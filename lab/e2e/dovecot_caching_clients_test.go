//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"mailraft/lab/internal/mailuser"
)

// mailClients runs two real caching mail clients for one user: mbsync for IMAP
// and mpop for POP3. Both assume that a UID always identifies the same message,
// and connect to whichever server is active.
type mailClients struct {
	t    *testing.T
	user string
	dir  string
}

func newMailClients(t *testing.T, user string) *mailClients {
	p := &mailClients{t: t, user: user, dir: t.TempDir()}
	for _, name := range []string{"pop/cur", "pop/new", "pop/tmp", "imap"} {
		if err := os.MkdirAll(filepath.Join(p.dir, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return p
}

const mbsyncSettings = `IMAPStore server
Host 127.0.0.1
Port %s
User %s
Pass %s
SSLType None
AuthMechs LOGIN

MaildirStore cache
Path %[4]s/
Inbox %[4]s/INBOX

Channel all
Far :server:
Near :cache:
Patterns %[5]s
Create Near
Expunge Both
SyncState *
`

// fetch syncs both clients with a server. mbsync fails if any folder's
// UIDVALIDITY has changed.
func (p *mailClients) fetch(d *shippedDovecot, folders ...string) {
	p.t.Helper()
	settings := filepath.Join(p.dir, "mbsyncrc")
	text := fmt.Sprintf(mbsyncSettings, portOfAddress(d.imap), p.user, dovecotPassword, p.dir+"/imap", strings.Join(folders, " "))
	writeText(p.t, settings, text, 0o600)
	runCommand(p.t, "mbsync", "--quiet", "--config", settings, "all")
	runCommand(p.t, "mpop", "--half-quiet", "--host=127.0.0.1", "--port="+portOfAddress(d.pop3), "--user="+p.user, "--auth=user",
		"--passwordeval=echo "+dovecotPassword, "--keep=on", "--only-new=on", "--uidls-file="+p.dir+"/uidls", "--delivery=maildir,"+p.dir+"/pop")
}

// listFiles returns the files in one of the clients' Maildirs, by message number.
func (p *mailClients) listFiles(maildir string) map[int][]string {
	return mailuser.ListMaildir(filepath.Join(p.dir, maildir))
}

// checkWithClients fetches mail for the users who have mail clients, and checks
// that each client has everything on the server. Each user then deletes the
// newest message that mbsync had already cached, and only that message may
// disappear from the server.
func (s *mailSite) checkWithClients(when string, d *shippedDovecot) {
	s.t.Helper()
	for _, u := range s.users {
		if u.programs == nil {
			continue
		}
		folders := []string{"INBOX"}
		if u == s.users[18] { // the second server has created its own folders for the other users
			folders = append(folders, "Sent")
		}
		known := u.programs.listFiles("imap/INBOX")
		u.programs.fetch(d, folders...)
		cached := u.programs.listFiles("imap/INBOX")
		s.compareCaches(when, u, d, folders)
		victim := 0
		for number := range known {
			if l := u.letters[number]; len(cached[number]) == 1 && l.habit == deletes && len(l.handledOn) == 0 {
				victim = max(victim, number)
			}
		}
		if victim == 0 {
			continue
		}
		name, _, _ := strings.Cut(filepath.Base(cached[victim][0]), ":")
		if err := os.Rename(cached[victim][0], filepath.Join(u.programs.dir, "imap/INBOX/cur", name+":2,T")); err != nil {
			s.t.Fatal(err)
		}
		u.letters[victim].handledOn[d] = true
		u.programs.fetch(d, folders...)
		f := findings{}
		if err := u.auditMailbox(d, f); err != nil || len(f[mailuser.Missing])+len(f[mailuser.Reappeared]) > 0 {
			s.t.Errorf("%s: mbsync deleted a message other than #%d: %v %v", when, victim, err, f)
		}
	}
}

func (s *mailSite) compareCaches(when string, u *mailUser, d *shippedDovecot, folders []string) {
	s.t.Helper()
	mailbox, err := d.readMailbox(u.address, mailuser.ReadOptions{})
	if err != nil {
		s.t.Fatal(err)
	}
	stored, fetched := mailbox.Locate(), u.programs.listFiles("pop")
	for _, folder := range folders {
		cached := u.programs.listFiles("imap/" + folder)
		for number, l := range u.letters {
			isElsewhere := func(place mailuser.Place) bool { return place.Folder != folder }
			count := len(slices.DeleteFunc(slices.Clone(stored[number]), isElsewhere))
			// mbsync saw the message disappear on the other server, and won't check its UID
			// again.
			hasLeft := len(l.handledOn) > 0 && !l.handledOn[d] && len(cached[number]) == 0
			if len(cached[number]) != count && !hasLeft {
				s.t.Errorf("%s: mbsync has #%d of %s %d times in %s, and the server %d times", when, number, u.address, len(cached[number]), folder, count)
			}
			if folder == "INBOX" && count > 0 && len(fetched[number]) == 0 {
				s.t.Errorf("%s: mpop missed #%d of %s", when, number, u.address)
			}
		}
	}
}
