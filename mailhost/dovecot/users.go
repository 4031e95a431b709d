package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
)

// The replication service only syncs the users that Dovecot can list. Logins
// and deliveries work without user iteration, so many sites have never
// configured it, and their second server would stay empty. The checks in this
// file catch that and other userdb problems when setting up a pair. They don't
// run on a single server.

// iterationExamples shows how to enable user iteration, by Dovecot version and
// userdb driver.
var iterationExamples = map[string]map[string]string{
	"2.3": {
		"sql":         "in the sql userdb's configuration file: iterate_query = SELECT email AS user FROM users",
		"ldap":        "in the ldap userdb's configuration file: iterate_filter = (objectClass=mailUser), and iterate_attrs = mail=user",
		"passwd-file": "a userdb with driver = passwd-file, using a single file for all users (no variables in the path)",
	},
	"2.4": {
		"sql":         `in "userdb sql": iterate_query = SELECT email AS user FROM users`,
		"ldap":        `in "userdb ldap": iterate_filter = (objectClass=mailUser), and iterate_fields { user = %{ldap:mail} }`,
		"passwd-file": `a "userdb passwd-file" using a single file for all users (no variables in the path)`,
	},
}

// checkUserList verifies that Dovecot can list at least one user and that the
// list is suitable for replication. Its errors explain which setting to change.
func (a *configAdditions) checkUserList(ctx context.Context) error {
	// A static userdb accepts any user known to a passdb but can't list them.
	// Dovecot doesn't report this as long as another userdb lists at least one
	// user.
	if slices.Contains(a.site.drivers("userdb"), "static") {
		cause := errors.New("a static userdb cannot list its users; switch to another driver and set the static values as default fields")
		return a.explainUserList(cause)
	}

	// The remaining checks query the userdb. They're skipped when we check or
	// regenerate an existing setup, since a userdb outage isn't a configuration
	// problem.
	if a.skipUserdb {
		return nil
	}

	isRunning, err := a.isRunning(ctx)
	if err != nil {
		return err
	}
	if !isRunning {
		a.addNote(`Dovecot is not running, so the user list was not checked. Make sure "doveadm user '*'" lists all users.`)
		return nil
	}

	users, err := a.Server().ListUsers(ctx)
	if err != nil {
		return a.explainUserList(err)
	}
	return errors.Join(a.checkSystemAccounts(users), a.checkUserOverrides(ctx, users), a.checkHomes(ctx, users),
		a.CheckLMTPKeepsDomain(ctx, SampleUsers(users)))
}

// The uid range for regular users on Debian and most other systems.
const firstUID, lastUID = 1000, 59999

// checkSystemAccounts returns an error if users includes service accounts, such
// as nobody. They can't have a mailbox, so replication would report a failure
// on every pass. An account outside the regular uid range is accepted if it
// owns its home directory, since it could store mail there.
func (a *configAdditions) checkSystemAccounts(users []string) error {
	if !slices.Contains(a.site.drivers("userdb"), "passwd") {
		return nil
	}

	for _, name := range users {
		account, err := system.LookupUser(name)
		if err != nil {
			continue // comes from another userdb
		}

		uid, _ := strconv.Atoi(account.Uid) // always numeric on systems that run Dovecot
		home, err := system.Stat(account.HomeDir)
		ownsHome := err == nil && int(home.Sys().(*syscall.Stat_t).Uid) == uid
		isSystemAccount := uid < firstUID || uid > lastUID
		if isSystemAccount && !ownsHome {
			return fmt.Errorf("the user list includes accounts that can't have a mailbox, such as %s; "+
				"set first_valid_uid = %d and last_valid_uid = %d, or remove the passwd userdb if no system users have mail",
				name, firstUID, lastUID)
		}
	}
	return nil
}

// checkUserOverrides returns an error if the userdb overrides settings we
// depend on for any user in a sample. It adds a note if most of the sample
// can't be looked up. An established pair only gets notes about lazy_expunge
// and mbox, since they mustn't prevent a repair.
func (a *configAdditions) checkUserOverrides(ctx context.Context, users []string) error {
	// These fields would override our Sieve script, its extensions, or the
	// prefix that we derive folder names from.
	prefix := regexp.QuoteMeta("namespace/" + a.inboxName() + "/prefix")
	overriding := regexp.MustCompile(`(?m)^(sieve_before\d*|sieve_extensions\S*|` + prefix + `)\t`)

	var unknown []string
	var found, stricter preflightErrors
	reported := map[string]bool{} // report each field once, not once per user
	sample := SampleUsers(users)
	for _, name := range sample {
		fields, err := a.Server().Doveadm(ctx, "-f", "tab", "user", "--", name) // replication reports errors other than "unknown user"
		if doveadm.HasExitCode(err, doveadm.ExitUnknownUser) {
			unknown = append(unknown, name)
		}
		for _, field := range unreportedFields(overriding, fields, reported) {
			found.add("the userdb entry for %s sets %s, which would override the replication settings; move it to Dovecot's configuration",
				name, field)
		}
		for _, field := range unreportedFields(expungeField, fields, reported) {
			stricter.add("the userdb entry for %s sets %s, so replication could mistake deletions for lost files; remove that field",
				name, field)
		}
		if err == nil && a.Format != "mbox" && !reported["mail"] && a.mayUseMbox(fields) { // checkStorage reports the global setting
			reported["mail"] = true
			stricter.add("the mail format for %s is mbox or is autodetected, but replication does not support mbox; "+
				`set a mail location that names the format, such as maildir:~/Maildir; see "Convert mbox" in docs/pair/dovecot.md`, name)
		}
	}

	if len(unknown) > len(sample)/2 {
		a.addNote("Dovecot lists users that it can't look up, such as %s. Their mail won't be replicated. "+
			"Unless these accounts are disabled, change the user list to return login names.", unknown[0])
	}

	if !a.IsEstablished {
		return errors.Join(found.join(), stricter.join())
	}
	for _, err := range stricter {
		a.addNote("Fix this on both servers: %v.", err)
	}
	return found.join()
}

// expungeField captures the userdb fields that decide where deleted mail goes.
var expungeField = regexp.MustCompile(`(?m)^(\S*lazy_expunge\S*)\t`)

// mayUseMbox reports whether the user's mail is stored as mbox, or in whichever
// format Dovecot detects. fields is the output of "doveadm user".
func (a *configAdditions) mayUseMbox(fields []byte) bool {
	get := func(name string) string {
		_, rest, _ := strings.Cut("\n"+string(fields), "\n"+name+"\t")
		value, _, _ := strings.Cut(rest, "\n")
		return value
	}

	inbox := "namespace/" + a.inboxName()
	location := cmp.Or(get(inbox+"/location"), get(inbox+"/mail_driver"), namespaceLocation(a.site, a.inboxSection),
		get("mail"), get("mail_driver"), a.Format)
	driver, _, _ := strings.Cut(strings.ToLower(location), ":")
	isBarePath := strings.ContainsAny(driver, "/~")
	return driver == "mbox" || driver == "auto" || driver == "" || isBarePath
}

// checkHomes returns an error if two sampled users have different mailboxes but
// the same home directory. That's where we keep a mailbox's quarantined mail
// and its UID bump marker, so the two users' state would get mixed up. Aliases
// for one mailbox may share a home.
//
// It also fails if most users have no home, since doveadm couldn't open their
// mail. A few may be service accounts, and only get a note.
func (a *configAdditions) checkHomes(ctx context.Context, users []string) error {
	inboxPath := func(name string) string {
		out, _ := a.Server().Doveadm(ctx, "mailbox", "path", "-u", name, "INBOX") // replication reports any error
		return strings.TrimSpace(string(out))
	}

	var withoutHome []string
	owners := map[string]string{} // home directory to username
	for _, name := range sampleByDomain(users) {
		out, err := a.Server().Doveadm(ctx, "user", "-f", "home", "--", name)
		if err != nil {
			continue // the account is disabled, or else replication will report the error
		}
		home := strings.TrimSpace(string(out))
		if home == "" {
			withoutHome = append(withoutHome, name)
			continue
		}

		home = filepath.Clean(home)
		if other, isShared := owners[home]; isShared && inboxPath(other) != inboxPath(name) {
			return fmt.Errorf("%s and %s have different mailboxes but share the home directory %s, "+
				"where replication would mix their mail; give each user a separate home in the userdb or with mail_home, "+
				"without changing the mail path", other, name, home)
		}
		owners[home] = name
	}

	if len(withoutHome) > len(owners) {
		return fmt.Errorf("users such as %s have no home directory, so replication and other doveadm commands would fail for them; "+
			"give each user a separate home in the userdb or with mail_home, without changing the mail path", withoutHome[0])
	}
	if len(withoutHome) > 0 {
		a.addNote("Some users, such as %s, have no home directory, so replication and other doveadm commands will fail for them. "+
			"If they have mail, give them one in the userdb or with mail_home.", withoutHome[0])
	}
	return nil
}

// sampleByDomain extends SampleUsers with one more user from each originally
// sampled user's domain, to catch sites that have one home per domain.
func sampleByDomain(users []string) []string {
	sample := SampleUsers(users)
	for _, name := range sample {
		_, domain, _ := strings.Cut(name, "@")
		isSameDomain := func(other string) bool {
			return strings.HasSuffix(other, "@"+domain) && !slices.Contains(sample, other)
		}
		if i := slices.IndexFunc(users, isSameDomain); i >= 0 {
			sample = append(sample, users[i])
		}
	}
	return sample
}

// unreportedFields returns the field names that pattern captures in the output
// of "doveadm user". It skips names that are already in reported, and adds the
// rest to it.
func unreportedFields(pattern *regexp.Regexp, output []byte, reported map[string]bool) (names []string) {
	for _, match := range pattern.FindAllStringSubmatch(string(output), -1) {
		if name := match[1]; !reported[name] {
			names, reported[name] = append(names, name), true
		}
	}
	return names
}

// SampleUsers returns up to ten evenly spaced entries from users.
func SampleUsers(users []string) (sample []string) {
	count := min(len(users), 10)
	for i := range count {
		sample = append(sample, users[i*len(users)/count])
	}
	return sample
}

// explainUserList wraps cause with example settings for the drivers that the
// site uses. That includes passdb drivers, since a site with a static userdb
// keeps its users there.
func (a *configAdditions) explainUserList(cause error) error {
	examples := iterationExamples[a.Version]
	drivers := slices.Sorted(maps.Keys(examples))
	used := slices.Concat(a.site.drivers("userdb"), a.site.drivers("passdb"))

	var hints string
	for _, driver := range drivers {
		if slices.Contains(used, driver) {
			hints += "\n  " + examples[driver]
		}
	}
	if hints == "" {
		hints = "\n  " + examples["sql"]
	}

	return fmt.Errorf("only users listed by \"doveadm user '*'\" are replicated: %w\n"+
		"Dovecot needs at least one user and a setting like this, adapted to your site:%s\n"+
		"Then reload Dovecot and rerun this command", cause, hints)
}
