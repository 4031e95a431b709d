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

// The self-test needs a user, but must not add one to the site's userdb. This
// file creates a fake user modeled on a real one, sets up a temporary directory
// for it, and serves Dovecot's userdb lookups from a socket in that directory.

// A testUser is the fake user who owns the test mailbox.
type testUser struct {
	name         string
	model        string                       // the real user whose userdb fields we copied
	systemUser   string                       // system user that owns the mail, as a name or UID
	userdbFields map[string]map[string]string // the model's userdb fields, by protocol
}

// stubScript replaces each of the site's Sieve scripts, which might redirect or
// pipe mail. It files the message, as a spam rule would. mailraft's own script
// must run first and discard the duplicate delivery. If a site script runs
// before ours, or runs despite the discard, the stub stores a second copy and
// the test fails.
const stubScript = `require "fileinto"; fileinto "INBOX";`

// sandboxDir returns the directory that holds the test user's files, and the only
// one that the user can write to. Its parent, r.Dir, is writable only by root.
func (r *testRun) sandboxDir() string { return filepath.Join(r.Dir, "files") }

func (r *testRun) userdbSocket() string { return filepath.Join(r.Dir, hook.SelfTestSocket) }

// chooseUser picks a real user as a model and initializes r.fakeUser from it.
func (r *testRun) chooseUser(ctx context.Context) error {
	model, forLMTP, err := r.chooseModel(ctx)
	if err != nil {
		return err
	}
	forDoveadm, err := r.lookupUser(ctx, model, "doveadm")
	if err != nil {
		return err
	}
	forIMAP, err := r.lookupUser(ctx, model, "imap")
	if err != nil { // this user may be allowed to receive mail but not to use IMAP
		forIMAP = forLMTP
	}

	// If the userdb has no uid, the mail belongs to LMTP's mail_uid setting, or
	// else to the user that the lmtp service runs as.
	r.fakeUser = testUser{
		name:         "mailraft-rehearsal",
		model:        model,
		systemUser:   cmp.Or(forLMTP["uid"], r.MailUID, r.User, "root"),
		userdbFields: map[string]map[string]string{"lmtp": forLMTP, "doveadm": forDoveadm, "imap": forIMAP},
	}
	if _, domain, hasDomain := strings.Cut(model, "@"); hasDomain { // settings may depend on the domain
		r.fakeUser.name += "@" + domain
	}
	return nil
}

// chooseModel picks the real user to model the test user on, and returns that
// user's userdb fields for LMTP. It samples the user list and takes the last
// user with the most common system UID. We can't just take the first user: the
// list may include disabled accounts, and on Debian it starts with system
// accounts that get no mail, such as nobody.
func (r *testRun) chooseModel(ctx context.Context) (model string, fields map[string]string, err error) {
	// ListUsers returns an error if there are no users.
	users, err := r.Server().ListUsers(ctx)
	if err != nil {
		return "", nil, err
	}

	countByUID := map[string]int{}
	for _, user := range dovecot.SampleUsers(users) {
		var userFields map[string]string
		if userFields, err = r.lookupUser(ctx, user, "lmtp"); err != nil {
			continue
		}

		countByUID[userFields["uid"]]++
		if model == "" || countByUID[userFields["uid"]] >= countByUID[fields["uid"]] {
			model, fields = user, userFields
		}
	}

	if model == "" {
		// No lookup succeeded. If that's because Dovecot strips the domain from
		// usernames, say so.
		return "", nil, cmp.Or(r.CheckLMTPKeepsDomain(ctx, dovecot.SampleUsers(users)), err)
	}
	return model, fields, nil
}

// lookupUser returns a real user's userdb fields for protocol, without opening
// the mailbox. The fields are only meaningful if the error is nil.
func (r *testRun) lookupUser(ctx context.Context, user, protocol string) (map[string]string, error) {
	condition := "protocol=" + protocol
	if r.Version == "2.3" {
		condition = "service=" + protocol
	}
	out, err := r.Server().Doveadm(ctx, "-f", "tab", "user", "-x", condition, "--", user)

	fields := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, isField := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		// Skip the column headings, and the "user" field, since the test user
		// has its own name.
		isSkipped := name == "field" || name == "user"
		if isField && !isSkipped {
			fields[name] = value
		}
	}
	// The test user needs a home. Any path will do, since createFiles moves it
	// into the sandbox.
	fields["home"] = cmp.Or(fields["home"], "/home")
	return fields, err
}

// prepare takes the self-test lock, creates the test directory and starts
// serving userdb lookups. The caller must call cleanUp when it's done.
func (r *testRun) prepare(ctx context.Context) (cleanUp func(), err error) {
	lock, err := r.lock(ctx)
	if err != nil {
		return nil, err
	}
	removeAll := func() {
		_ = os.RemoveAll(r.Dir) // the next run retries this and reports any error
		lock.Close()
	}

	replies, err := r.createFiles()
	if err != nil {
		removeAll()
		return nil, err
	}
	listener, err := net.Listen("unix", r.userdbSocket())
	if err != nil {
		removeAll()
		return nil, err
	}
	cleanUp = func() {
		listener.Close()
		removeAll()
	}

	// Give the sandbox and the socket to the system user that owns the mail,
	// and let it into r.Dir. Nobody else may use the socket, because the
	// model's fields may include secrets.
	_, err = doveadm.RunProgram(ctx, "chown", "-hR", "--", r.fakeUser.systemUser, r.sandboxDir(), r.userdbSocket())
	if err := errors.Join(err, os.Chmod(r.userdbSocket(), 0o600), os.Chmod(r.Dir, 0o755)); err != nil {
		cleanUp()
		return nil, err
	}

	go serveLookups(listener, replies)
	return cleanUp, nil
}

// createFiles removes any test directory left by a killed run and populates a
// new one, leaving it accessible only to root. It returns the userdb reply for
// each protocol.
func (r *testRun) createFiles() (replies map[string]string, err error) {
	if err := errors.Join(os.RemoveAll(r.Dir), os.Mkdir(r.Dir, 0o700), os.Mkdir(r.sandboxDir(), 0o700)); err != nil {
		return nil, err
	}

	// The role file tells the hook to bump UIDs. The hook appends its errors to
	// the log, but won't create it. Chmod overrides the umask.
	stubPath := filepath.Join(r.sandboxDir(), "site.sieve")
	for path, text := range map[string]string{filepath.Join(r.Dir, hook.RoleFile): testRole, r.hookLog(): "", stubPath: stubScript} {
		err = errors.Join(err, os.WriteFile(path, []byte(text), 0o644), os.Chmod(path, 0o644))
	}

	// Confine rewrites the model's fields so that all storage is inside the
	// sandbox and the site's Sieve scripts are replaced by the stub. It also
	// returns the new storage paths.
	replies = map[string]string{}
	for protocol, userFields := range r.fakeUser.userdbFields {
		fields, paths := r.Confine(protocol, userFields, r.sandboxDir(), stubPath)
		replies[protocol] = formatReply(r.fakeUser.name, fields)

		err = errors.Join(err, os.MkdirAll(fields["home"], 0o700))
		for _, path := range paths { // Dovecot won't create an mbox's parent directory, such as /var/mail
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700))
		}
	}
	return replies, err
}

// formatReply encodes a user and its fields for a USER reply in Dovecot's auth
// master protocol.
func formatReply(user string, fields map[string]string) string {
	escape := strings.NewReplacer("\x01", "\x011", "\t", "\x01t", "\r", "\x01r", "\n", "\x01n")

	reply := user
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		// A userdb reply must use numeric IDs. A name can only have come from
		// Dovecot's settings, which still apply, so omit it.
		isID := name == "uid" || name == "gid"
		if _, err := strconv.Atoi(fields[name]); isID && err != nil {
			continue
		}
		reply += "\t" + escape.Replace(name+"="+fields[name])
	}
	return reply
}

// serveLookups responds to every userdb lookup with the test user, until
// listener is closed.
func serveLookups(listener net.Listener, replies map[string]string) {
	for {
		c, err := listener.Accept()
		if err != nil {
			return
		}
		go serveLookupConn(c, replies)
	}
}

// serveLookupConn handles a connection from one Dovecot process. Each request
// is a tab-separated line such as "USER 1 anna service=lmtp".
func serveLookupConn(c net.Conn, replies map[string]string) {
	defer c.Close()
	fmt.Fprintf(c, "VERSION\t1\t2\nSPID\t%d\n", os.Getpid())

	for lines := bufio.NewScanner(c); lines.Scan(); {
		words := strings.Split(lines.Text(), "\t")
		if len(words) < 3 || words[0] != "USER" {
			continue
		}

		protocol := "doveadm" // unless the request names another
		for name := range replies {
			if slices.Contains(words, "service="+name) || slices.Contains(words, "protocol="+name) {
				protocol = name
			}
		}
		fmt.Fprintf(c, "USER\t%s\t%s\n", words[1], replies[protocol])
	}
}
