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

// This file makes Dovecot run the hook after every IMAP and POP3 login. Dovecot
// allows only one post-login service per protocol, so if the site has one, ours
// replaces it and chains to the site's scripts under their original user. The
// hook then runs a second time, in case users were moved to the other server
// while those scripts ran.
//
// A post-login script holds the socket from which Dovecot, still running as
// root, reads the session's username and uid. Anyone who could attach a
// debugger to the script could choose both. The hook therefore runs as root,
// and switches to the user's privileges only for individual file operations.
//
// The exception is an imap or pop3 service with a user configured. That user
// can connect to our socket and pass arbitrary environment variables, such as
// LD_PRELOAD. Our service then runs as the same user, unless the site's script
// already ran as root.

// login holds the template values for adding the hook to the imap or pop3 service.
type login struct {
	Service, Executable, User string
	EndsAfterSession          bool // override the site's setting that reuses processes

	// The remaining fields describe our post-login service, which runs the hook
	// followed by the site's scripts.
	Command, ExtraGroups    string
	ScriptUser, ScriptGroup string // empty for root
	RunsAsMailUser          bool   // script-login is run with -d
	SiteOwner               string // USER:GROUP of the site's scripts, if they aren't root but the hook is
}

// addLogins adds the hook to IMAP and POP3, if they're enabled.
func (a *additions) addLogins(ctx context.Context) (errs error) {
	for _, service := range []string{"imap", "pop3"} {
		if a.site.serves(service) {
			errs = errors.Join(errs, a.addLogin(ctx, service))
		}
	}
	return errs
}

// addLogin adds the hook to the named service.
func (a *additions) addLogin(ctx context.Context, service string) (errs error) {
	get := func(name string) string { return a.siteServices.get("", "service "+service+"/"+name) }
	l := login{Service: service, User: get("user"), Command: "script-login " + a.Hook() + " " + hook.OpLogin}

	// An argument to the executable is the socket of the site's post-login service.
	l.Executable = cmp.Or(a.site.get("", "service "+service+"/executable"), service)
	if _, socket, hasPostLogin := strings.Cut(programOptions.ReplaceAllString(l.Executable, ""), " "); hasPostLogin {
		l.Executable = strings.TrimSuffix(l.Executable, " "+socket)
		errs = a.chainSiteScripts(ctx, &l, socket)
	} else if l.User != "" {
		l.ScriptUser, l.ScriptGroup = l.User, get("group")
	}

	// A process that starts as root drops its privileges during the first
	// session and can't reach the hook's socket again, so it must not be
	// reused. The number of sessions per process is service_count in Dovecot
	// 2.3 and restart_request_count in 2.4.
	sessions := cmp.Or(get("service_count"), get("restart_request_count"), "1")
	l.EndsAfterSession = sessions != "1" && l.User == ""
	if l.EndsAfterSession && get("client_limit") != "1" {
		return errors.Join(errs, fmt.Errorf("%s processes that serve multiple clients cannot reach mailraft's hook; "+
			"set that service's user to the mail owner", service))
	}
	if l.EndsAfterSession {
		a.addNote("Each %s session now gets a new process, because reused processes can't reach mailraft's hook. "+
			"To allow reuse, set that service's user to the mail owner and rerun this command.", service)
	}

	a.Logins = append(a.Logins, l)
	return errs
}

// programOptions matches the command-line options in a service's executable setting.
var programOptions = regexp.MustCompile(` -\S+( \S+=\S*)?`)

// chainSiteScripts updates l to run the scripts of the site's post-login
// service, which listens on socket, after the hook.
func (a *additions) chainSiteScripts(ctx context.Context, l *login, socket string) error {
	// Find the service that listens on the socket.
	section := "service " + socket
	hasListener := func(s setting) bool { return slices.Contains(s.sections, "unix_listener "+socket) }
	if i := slices.IndexFunc(a.siteServices, hasListener); i >= 0 {
		section = a.siteServices[i].sections[0]
	}

	read := a.settingReader(ctx)
	get := func(name string) string { return expandSettings(a.site.get("", section+"/"+name), read) }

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
	groups := a.extraGroups(ctx, a.site, section)

	// If both of the site's services are unprivileged, ours has to be as well.
	// Otherwise their user could become root through our socket.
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

	// With -d, script-login runs the scripts as the mailbox owner. The site's
	// scripts need the socket too, so running the hook as root would gain
	// nothing.
	if l.RunsAsMailUser = words[1] == "-d"; l.RunsAsMailUser {
		l.Command, l.ExtraGroups = "script-login -d "+ours+" "+strings.Join(scripts, " "), strings.Join(groups, groupSeparator)
		a.addNote(`Your post-login service %s runs "script-login -d", which allows mail users with shell access to become root. `+
			"If you have such users, remove -d, run the service as a dedicated user, and rerun this command.", socket)
		return nil
	}

	// Run as root, which can act first as the mailbox owner and then as the
	// user of the site's service. chroot(1) is only used to switch users.
	chroot, err := system.LookPath("chroot")
	owner := strings.TrimSuffix(user+":"+get("group"), ":")
	if user != "root" {
		l.SiteOwner = owner
	}
	l.Command = fmt.Sprintf("script-login %s %s --userspec=%s --groups=%s --skip-chdir / %s",
		ours, chroot, owner, strings.Join(groups, ","), strings.Join(scripts, " "))
	return err
}

// settingReader returns a function that looks up a setting by running doveconf.
func (a *additions) settingReader(ctx context.Context) func(name string) string {
	return func(name string) string {
		value, _ := a.Server().ReadSetting(ctx, name) // doveconf already worked in NewSetup
		return value
	}
}

// groupSeparator separates the names in extra_groups. Dovecot 2.3 would treat a
// space as part of a name and fail to start.
const groupSeparator = ","

// extraGroups returns the extra_groups of the service defined in section.
func (a *additions) extraGroups(ctx context.Context, all settings, section string) []string {
	names := all.get("", section+"/extra_groups")
	for _, group := range all.find(section + "/extra_groups/*") { // Dovecot 2.4 prints the list as a section
		names += " " + group.name
	}
	return strings.Fields(strings.ReplaceAll(expandSettings(names, a.settingReader(ctx)), ",", " "))
}
