package dovecot

import (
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

// The service copies the mailboxes of the users that Dovecot lists. Logins and deliveries need no such list, so many sites
// lack it without knowing. Their second server would stay empty. This file lets the setup refuse such a site.

// listingSettings has an example of the setting that lets a user database list its users, by version and driver.
var listingSettings = map[string]map[string]string{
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

// checkUserList returns an error with the missing setting unless the service will get a list of the users.
func (a *additions) checkUserList(ctx context.Context) error {
	// A static database knows each user of a passdb, and lists none. Dovecot hides this if another one lists any user.
	if slices.Contains(a.own.listDrivers("userdb"), "static") {
		cause := errors.New("a static userdb cannot list its users; switch to another driver and set the static values as default fields")
		return a.explainUserList(cause)
	}

	// CheckSetup skips the users, because a user database that is down is no fault of the settings.
	if a.skipsUsers {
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
	return errors.Join(a.checkSystemAccounts(users), a.checkSomeUsers(ctx, users), a.checkHomes(ctx, users),
		a.CheckDomainKept(ctx, SampleUsers(users)))
}

// The range of the uids of people on Debian, and on most other systems.
const firstUID, lastUID = 1000, 59999

// checkSystemAccounts returns an error if Dovecot lists accounts of programs, such as nobody. They can have no mailbox,
// so the service would report a failure in each round.
func (a *additions) checkSystemAccounts(users []string) error {
	if !slices.Contains(a.own.listDrivers("userdb"), "passwd") {
		return nil
	}

	for _, name := range users {
		account, err := system.LookupUser(name)
		if err != nil {
			continue // it is a user of another database
		}

		uid, _ := strconv.Atoi(account.Uid) // it is a number on each system with Dovecot
		home, err := system.Stat(account.HomeDir)
		ownsHome := err == nil && int(home.Sys().(*syscall.Stat_t).Uid) == uid
		isProgram := uid < firstUID || uid > lastUID
		if isProgram && !ownsHome {
			return fmt.Errorf("the user list includes accounts that can't have a mailbox, such as %s; "+
				"set first_valid_uid = %d and last_valid_uid = %d, or remove the passwd userdb if no system users have mail",
				name, firstUID, lastUID)
		}
	}
	return nil
}

// checkSomeUsers looks up a sample of the listed users, because the user database can override our settings.
func (a *additions) checkSomeUsers(ctx context.Context, users []string) error {
	// These fields would displace our Sieve script, its extensions, or the prefix from which we derive the names of folders.
	prefix := regexp.QuoteMeta("namespace/" + a.nameInbox() + "/prefix")
	overriding := regexp.MustCompile(`(?m)^(sieve_before\d*|sieve_extensions\S*|` + prefix + `)\t`)

	var denied []string
	var found preflightErrors
	isNamed := map[string]bool{} // by field, because most users have the same ones
	sample := SampleUsers(users)
	for _, name := range sample {
		fields, err := a.Server().Doveadm(ctx, "-f", "tab", "user", "--", name) // the service reports other failures
		if doveadm.HasExitCode(err, doveadm.ExitUnknownUser) {
			denied = append(denied, name)
		}
		for _, field := range findNewFields(overriding, fields, isNamed) {
			found.add("the userdb entry for %s sets %s, which would override the replication settings; move it to Dovecot's configuration",
				name, field)
		}
	}

	if len(denied) > len(sample)/2 {
		a.addNote("Dovecot lists users that it can't look up, such as %s. Their mail won't be replicated. "+
			"Unless these accounts are disabled, change the user list to return login names.", denied[0])
	}
	return found.join()
}

// checkHomes returns an error if two users of a sample have the same home, but different mailboxes. The home has the mail that
// is quarantined, and the marker of raised UIDs. Two names for one mailbox may share it.
func (a *additions) checkHomes(ctx context.Context, users []string) error {
	ask := func(args ...string) string {
		out, _ := a.Server().Doveadm(ctx, args...) // a disabled account has no home, and the service reports other failures
		return strings.TrimSpace(string(out))
	}
	findInbox := func(name string) string { return ask("mailbox", "path", "-u", name, "INBOX") }

	owners := map[string]string{} // by home
	for _, name := range sampleColleagues(users) {
		home := ask("user", "-f", "home", "--", name)
		if home == "" {
			continue
		}

		home = filepath.Clean(home)
		if other, isShared := owners[home]; isShared && findInbox(other) != findInbox(name) {
			return fmt.Errorf("%s and %s have different mailboxes but share the home directory %s, "+
				"where replication would mix their mail; give each user a separate home in the userdb or with mail_home, "+
				"without changing the mail path", other, name, home)
		}
		owners[home] = name
	}
	return nil
}

// sampleColleagues returns SampleUsers, and for each another user of its domain, because a site may have one home for each domain.
func sampleColleagues(users []string) []string {
	sample := SampleUsers(users)
	for _, name := range sample {
		_, domain, _ := strings.Cut(name, "@")
		isColleague := func(other string) bool {
			return strings.HasSuffix(other, "@"+domain) && !slices.Contains(sample, other)
		}
		if i := slices.IndexFunc(users, isColleague); i >= 0 {
			sample = append(sample, users[i])
		}
	}
	return sample
}

// findNewFields returns the names that a pattern captures in the output of "doveadm user", unless isNamed has them. It adds them there.
func findNewFields(pattern *regexp.Regexp, output []byte, isNamed map[string]bool) (names []string) {
	for _, match := range pattern.FindAllStringSubmatch(string(output), -1) {
		if name := match[1]; !isNamed[name] {
			names, isNamed[name] = append(names, name), true
		}
	}
	return names
}

// SampleUsers returns up to ten users, from all parts of a list.
func SampleUsers(users []string) (sample []string) {
	count := min(len(users), 10)
	for i := range count {
		sample = append(sample, users[i*len(users)/count])
	}
	return sample
}

// explainUserList adds the remedy to an error. It shows the settings for the kinds of database that the site has.
func (a *additions) explainUserList(cause error) error {
	examples := listingSettings[a.Version]
	drivers := slices.Sorted(maps.Keys(examples))
	used := slices.Concat(a.own.listDrivers("userdb"), a.own.listDrivers("passdb"))

	var remedies string
	for _, driver := range drivers {
		if slices.Contains(used, driver) {
			remedies += "\n  " + examples[driver]
		}
	}
	if remedies == "" {
		remedies = "\n  " + examples["sql"]
	}

	return fmt.Errorf("only users listed by \"doveadm user '*'\" are replicated: %w\n"+
		"Dovecot needs at least one user and a setting like this, adapted to your site:%s\n"+
		"Then reload Dovecot and rerun this command", cause, remedies)
}
