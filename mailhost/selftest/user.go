package selftest

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hook"
)

// A rehearsal needs a user, but must not add one to the site's user database. This file makes one up after the model of a real
// user, creates its directory, and answers Dovecot's lookups on a socket in that directory.

// madeUpUser is the owner of the mailbox of a rehearsal.
type madeUpUser struct {
	name   string
	model  string                       // the real user that has lent its fields
	owner  string                       // the system user, as a name or a number
	fields map[string]map[string]string // of the model, by protocol
}

// standInScript replaces each Sieve script of the site, because those may redirect or pipe mail. Like a rule for spam, it files
// the message. So the mailbox gets a second copy if a script of the site runs before ours, or for discarded mail.
const standInScript = `require "fileinto"; fileinto "INBOX";`

// root returns the directory that the made-up user can write. Only root can write the directory above.
func (r *rehearsal) root() string { return filepath.Join(r.Dir, "files") }

func (r *rehearsal) socket() string { return filepath.Join(r.Dir, hook.RehearsalSocket) }

// chooseUser makes up the user after a model.
func (r *rehearsal) chooseUser(ctx context.Context) error {
	model, forLMTP, err := r.chooseModel(ctx)
	if err != nil {
		return err
	}
	forDoveadm, err := r.lookUp(ctx, model, "doveadm")
	if err != nil {
		return err
	}
	forIMAP, err := r.lookUp(ctx, model, "imap")
	if err != nil { // this user may be allowed to receive mail but not to use IMAP
		forIMAP = forLMTP
	}

	r.user = madeUpUser{
		name:   "mailraft-rehearsal",
		model:  model,
		owner:  cmp.Or(forLMTP["uid"], r.MailUID, r.User, "root"),
		fields: map[string]map[string]string{"lmtp": forLMTP, "doveadm": forDoveadm, "imap": forIMAP},
	}
	if _, domain, hasDomain := strings.Cut(model, "@"); hasDomain { // settings can depend on it
		r.user.name += "@" + domain
	}
	return nil
}

// chooseModel returns the last user of a sample that has the most common system user, and its fields for LMTP. The list can
// have disabled accounts. With Debian's settings, it also begins with system accounts that get no mail, such as nobody.
func (r *rehearsal) chooseModel(ctx context.Context) (model string, fields map[string]string, err error) {
	users, err := r.Server().ListUsers(ctx)
	if err != nil {
		return "", nil, err
	}

	countByUID := map[string]int{}
	for _, user := range dovecot.SampleUsers(users) {
		var own map[string]string
		if own, err = r.lookUp(ctx, user, "lmtp"); err != nil {
			continue
		}

		countByUID[own["uid"]]++
		if model == "" || countByUID[own["uid"]] >= countByUID[fields["uid"]] {
			model, fields = user, own
		}
	}

	if model == "" {
		return "", nil, cmp.Or(r.CheckDomainKept(ctx, dovecot.SampleUsers(users)), err)
	}
	return model, fields, nil
}

// lookUp returns the fields of a real user. It does not open the mailbox.
func (r *rehearsal) lookUp(ctx context.Context, user, protocol string) (map[string]string, error) {
	condition := "protocol=" + protocol
	if r.Version == "2.3" {
		condition = "service=" + protocol
	}
	out, err := r.Server().Doveadm(ctx, "-f", "tab", "user", "-x", condition, "--", user)

	fields := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, isField := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		isHeading := name == "field" || name == "user"
		if isField && !isHeading {
			fields[name] = value
		}
	}
	fields["home"] = cmp.Or(fields["home"], "/home")
	return fields, err
}

// prepare creates the directory of the rehearsal, and begins to answer lookups. It first removes the files of a killed rehearsal.
func (r *rehearsal) prepare(ctx context.Context) (cleanUp func(), err error) {
	lock, err := r.lock(ctx)
	if err != nil {
		return nil, err
	}
	removeAll := func() {
		_ = os.RemoveAll(r.Dir) // the next rehearsal tries again, and reports a failure
		lock.Close()
	}

	replies, err := r.createFiles()
	if err != nil {
		removeAll()
		return nil, err
	}
	listener, err := net.Listen("unix", r.socket())
	if err != nil {
		removeAll()
		return nil, err
	}
	cleanUp = func() {
		listener.Close()
		removeAll()
	}

	// The fields of the model can have secrets, so other system users must not reach the socket.
	_, err = doveadm.RunProgram(ctx, "chown", "-hR", "--", r.user.owner, r.root(), r.socket())
	if err := errors.Join(err, os.Chmod(r.socket(), 0o600), os.Chmod(r.Dir, 0o755)); err != nil {
		cleanUp()
		return nil, err
	}

	go serveLookups(listener, replies)
	return cleanUp, nil
}

// createFiles fills the directory while only root can enter it. It returns the reply to a lookup for each protocol.
func (r *rehearsal) createFiles() (replies map[string]string, err error) {
	if err := errors.Join(os.RemoveAll(r.Dir), os.Mkdir(r.Dir, 0o700), os.Mkdir(r.root(), 0o700)); err != nil {
		return nil, err
	}

	standIn := filepath.Join(r.root(), "site.sieve")
	for path, text := range map[string]string{filepath.Join(r.Dir, hook.RoleFile): role, r.hookLog(): "", standIn: standInScript} {
		err = errors.Join(err, os.WriteFile(path, []byte(text), 0o644), os.Chmod(path, 0o644))
	}

	replies = map[string]string{}
	for protocol, own := range r.user.fields {
		fields, paths := r.Confine(protocol, own, r.root(), standIn)
		replies[protocol] = formatReply(r.user.name, fields)

		err = errors.Join(err, os.MkdirAll(fields["home"], 0o700))
		for _, path := range paths { // Dovecot would not create the directory of an mbox, such as /var/mail
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700))
		}
	}
	return replies, err
}

// formatReply returns a user in the format of Dovecot's master protocol.
func formatReply(user string, fields map[string]string) string {
	escape := strings.NewReplacer("\x01", "\x011", "\t", "\x01t", "\r", "\x01r", "\n", "\x01n")

	reply := user
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		// A user database gives numbers. A name comes from the settings, which still apply.
		isID := name == "uid" || name == "gid"
		if _, err := strconv.Atoi(fields[name]); isID && err != nil {
			continue
		}
		reply += "\t" + escape.Replace(name+"="+fields[name])
	}
	return reply
}

// serveLookups answers each lookup with the made-up user, until the listener is closed.
func serveLookups(listener net.Listener, replies map[string]string) {
	for {
		c, err := listener.Accept()
		if err != nil {
			return
		}
		go answerLookups(c, replies)
	}
}

// answerLookups serves one program of Dovecot. A request is a line such as "USER 1 anna service=lmtp", with tabs.
func answerLookups(c net.Conn, replies map[string]string) {
	defer c.Close()
	fmt.Fprintf(c, "VERSION\t1\t2\nSPID\t%d\n", os.Getpid())

	for lines := bufio.NewScanner(c); lines.Scan(); {
		words := strings.Split(lines.Text(), "\t")
		if len(words) < 3 || words[0] != "USER" {
			continue
		}

		protocol := "doveadm"
		for name := range replies {
			if slices.Contains(words, "service="+name) || slices.Contains(words, "protocol="+name) {
				protocol = name
			}
		}
		fmt.Fprintf(c, "USER\t%s\t%s\n", words[1], replies[protocol])
	}
}
