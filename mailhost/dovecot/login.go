package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/system"
	"mailraft/mailhost/hook"
)

// Our hook must run after each login, and Dovecot has only one post-login service for a protocol. This file adds ours.
// If the site has one, ours takes its place, and goes on with the site's scripts under the user that they had. The hook then runs
// once more, because the users may have moved to the other server meanwhile.
//
// A post-login script has the socket on which Dovecot, still root, waits for the name and the uid of the session. A user who
// could attach to the script could choose both. So the hook runs as root, and only takes the rights of the user for single files.
//
// If the service imap or pop3 has a user, that user reaches our socket, and can send any variables for the script, such as
// LD_PRELOAD. Ours then runs as that user, unless the site's own script was root already.

// login is a service that runs our hook after each login.
type login struct {
	Service, Executable, User string
	EndsAfterSession          bool // the site reuses the processes, and we turn that off

	// These describe the service that runs our hook, and then the site's own post-login scripts.
	Command, ExtraGroups    string
	ScriptUser, ScriptGroup string // empty for root
	RunsAsMailUser          bool   // script-login has the option -d
	SiteOwner               string // USER:GROUP of the site's scripts, if the hook is root and they are not
}

// addLogins lets Dovecot run our hook after each login.
func (a *additions) addLogins(ctx context.Context) (failures error) {
	for _, service := range []string{"imap", "pop3"} {
		if a.own.serves(service) {
			failures = errors.Join(failures, a.addLogin(ctx, service))
		}
	}
	return failures
}

// addLogin adds our hook to a service. A process gives up root in its first session, and afterwards it reaches the hook
// only as the user of the service.
func (a *additions) addLogin(ctx context.Context, service string) (failures error) {
	get := func(name string) string { return a.ownServices.get("", "service "+service+"/"+name) }
	l := login{Service: service, User: get("user"), Command: "script-login " + a.Hook() + " " + hook.OpLogin}

	// A second word in the executable names a post-login service of the site.
	l.Executable = cmp.Or(a.own.get("", "service "+service+"/executable"), service)
	if _, socket, hasOwn := strings.Cut(programOptions.ReplaceAllString(l.Executable, ""), " "); hasOwn {
		l.Executable = strings.TrimSuffix(l.Executable, " "+socket)
		failures = a.continueWithOwnScripts(ctx, &l, socket)
	} else if l.User != "" {
		l.ScriptUser, l.ScriptGroup = l.User, get("group")
	}

	// A process that began as root cannot reach our hook in a second session, so it must end after the first. Dovecot 2.3 calls
	// the number of sessions for a process service_count, and 2.4 calls it restart_request_count.
	sessions := cmp.Or(get("service_count"), get("restart_request_count"), "1")
	l.EndsAfterSession = sessions != "1" && l.User == ""
	if l.EndsAfterSession && get("client_limit") != "1" {
		return errors.Join(failures, fmt.Errorf("%s processes that serve multiple clients cannot reach mailraft's hook; "+
			"set that service's user to the mail owner", service))
	}
	if l.EndsAfterSession {
		a.addNote("Each %s session now gets a new process, because reused processes can't reach mailraft's hook. "+
			"To allow reuse, set that service's user to the mail owner and rerun this command.", service)
	}

	a.Logins = append(a.Logins, l)
	return failures
}

// programOptions matches the options in the executable of a service. A word that remains names a post-login service.
var programOptions = regexp.MustCompile(` -\S+( \S+=\S*)?`)

// continueWithOwnScripts adds the scripts of the site's post-login service with a socket to the command of a login.
func (a *additions) continueWithOwnScripts(ctx context.Context, l *login, socket string) error {
	// Find the service that listens on the socket.
	section := "service " + socket
	hasListener := func(s setting) bool { return slices.Contains(s.sections, "unix_listener "+socket) }
	if i := slices.IndexFunc(a.ownServices, hasListener); i >= 0 {
		section = a.ownServices[i].sections[0]
	}

	read := a.newReader(ctx)
	get := func(name string) string { return expandSettings(a.own.get("", section+"/"+name), read) }

	// Read its scripts and its groups.
	words := strings.Fields(get("executable"))
	runsScripts := len(words) > 1 && filepath.Base(words[0]) == "script-login"
	if !runsScripts || get("chroot") != "" {
		return fmt.Errorf("%s uses post-login service %s, which mailraft cannot chain to; configure it to run script-login without chroot",
			l.Service, socket)
	}

	scripts := slices.DeleteFunc(slices.Clone(words[1:]), func(word string) bool { return word == "-d" })
	if len(scripts) > 0 && !filepath.IsAbs(scripts[0]) {
		scripts[0] = filepath.Join(read("libexec_dir"), scripts[0])
	}

	scripts = append(scripts, a.Hook(), hook.OpConfirm)
	groups := a.listExtraGroups(ctx, a.own, section)

	// If neither of the site's services is root, ours must not be.
	ours := a.Hook() + " " + hook.OpLogin
	caller, user := cmp.Or(expandSettings(l.User, read), "root"), cmp.Or(get("user"), "root")
	if caller != "root" && user != "root" {
		if caller != user {
			return fmt.Errorf("%s runs as %s while its post-login service %s runs as %s; set user = %[2]s in both",
				l.Service, caller, socket, user)
		}
		l.Command, l.ExtraGroups = "script-login "+ours+" "+strings.Join(scripts, " "), strings.Join(groups, groupSeparator)
		l.ScriptUser, l.ScriptGroup = user, get("group")
		return nil
	}

	// With -d, script-login runs the scripts as the owner of the mailbox. The site's need the socket, so root would protect nothing.
	if l.RunsAsMailUser = words[1] == "-d"; l.RunsAsMailUser {
		l.Command, l.ExtraGroups = "script-login -d "+ours+" "+strings.Join(scripts, " "), strings.Join(groups, groupSeparator)
		a.addNote(`Your post-login service %s runs "script-login -d", which allows mail users with shell access to become root. `+
			"If you have such users, remove -d, run the service as a dedicated user, and rerun this command.", socket)
		return nil
	}

	// Only root can act first as the owner of the mailbox, and then as the user of the site's service.
	chroot, err := system.LookPath("chroot")
	owner := strings.TrimSuffix(user+":"+get("group"), ":")
	if user != "root" {
		l.SiteOwner = owner
	}
	l.Command = fmt.Sprintf("script-login %s %s --userspec=%s --groups=%s --skip-chdir / %s",
		ours, chroot, owner, strings.Join(groups, ","), strings.Join(scripts, " "))
	return err
}

// newReader returns a function that asks Dovecot for a setting.
func (a *additions) newReader(ctx context.Context) func(name string) string {
	return func(name string) string {
		value, _ := a.Server().ReadSetting(ctx, name) // NewSetup has shown that doveconf works
		return value
	}
}

// groupSeparator joins the names in extra_groups. Dovecot 2.3 would take a space for part of a name, and then not start.
const groupSeparator = ","

// listExtraGroups returns the names of the further groups of a service.
func (a *additions) listExtraGroups(ctx context.Context, all settings, section string) []string {
	names := all.get("", section+"/extra_groups")
	for _, group := range all.find(section + "/extra_groups/*") { // Dovecot 2.4 prints a list
		names += " " + group.name
	}
	return strings.Fields(strings.ReplaceAll(expandSettings(names, a.newReader(ctx)), ",", " "))
}
