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

// This file makes Dovecot run the hook after every IMAP and POP3 login, using a
// post-login service. That's a service that runs Dovecot's script-login program
// with a chain of commands, each of which execs the next.
//
// Dovecot allows only one such service per protocol. If the site has one, ours
// replaces it and runs the site's scripts after the hook, under their original
// user. The hook then runs a second time (hook.OpConfirmLogin), and disconnects
// the client if users were moved to the pair's other server in the meantime.
//
// A post-login script holds the socket from which Dovecot, still running as
// root, reads the session's username and uid. Anyone who could attach a
// debugger to the script could choose both. The hook therefore runs as root,
// and switches to the user's privileges only for individual file operations.
// There are two exceptions:
//
//   - If the imap or pop3 service runs as a non-root account, that account can
//     connect to our service and pass environment variables such as LD_PRELOAD.
//     To keep it from becoming root, our service runs as the same account,
//     unless the site's scripts already ran as root.
//   - Otherwise, if the site uses "script-login -d", which runs the chain as
//     the mailbox owner, so do we. The owner gets the socket through the site's
//     scripts anyway, so running the hook as root wouldn't help.

// login holds the template values for adding the hook to the imap or pop3 service.
type login struct {
	// Service is "imap" or "pop3". Executable is its command line, minus the
	// site's post-login socket. User is the account it runs as, or empty for
	// root.
	Service, Executable, User string
	EndsAfterSession          bool // start a new process for each session, although the site reuses them

	// The remaining fields describe our post-login service, which runs the hook
	// followed by the site's scripts. Command and ExtraGroups are its
	// executable and extra_groups settings.
	Command, ExtraGroups    string
	ScriptUser, ScriptGroup string // account that runs the whole chain; empty for root
	RunsAsMailUser          bool   // runs as each mailbox's owner, using "script-login -d"
	// SiteScriptOwner is the USER:GROUP of the site's scripts, if our service
	// runs as root and they don't. The hook's second run inherits that account.
	SiteScriptOwner string
}

func (a *configAdditions) addLoginHooks(ctx context.Context) (errs error) {
	for _, service := range []string{"imap", "pop3"} {
		if a.site.serves(service) {
			errs = errors.Join(errs, a.addLogin(ctx, service))
		}
	}
	return errs
}

// addLogin adds the hook to the imap or pop3 service. It reads the service's
// account and limits from a.siteServices, because a.site omits Dovecot 2.4's
// defaults. The executable needs no such help, since it defaults to the
// service's name.
func (a *configAdditions) addLogin(ctx context.Context, service string) (errs error) {
	get := func(name string) string { return a.siteServices.getFor("" /* protocol */, "service "+service+"/"+name) }
	l := login{Service: service, User: get("user"), Command: "script-login " + a.Hook() + " " + hook.OpLogin}

	// In a setting such as "executable = imap -D imap-postlogin", the last word
	// is the socket of the site's post-login service. Remove it, but keep the
	// options.
	l.Executable = cmp.Or(a.site.getFor("", "service "+service+"/executable"), service)
	if _, socket, hasPostLogin := strings.Cut(programOptions.ReplaceAllString(l.Executable, ""), " "); hasPostLogin {
		l.Executable = strings.TrimSuffix(l.Executable, " "+socket)
		errs = a.chainSiteScripts(ctx, &l, socket)
	} else if l.User != "" {
		// The site has no scripts. Run as the service's own account, so that it
		// can't become root by connecting to our post-login service.
		l.ScriptUser, l.ScriptGroup = l.User, get("group")
	}

	// A process that starts as root drops its privileges during the first
	// session and can't connect to our post-login service again, so it must
	// serve only one session. We can turn off reuse (service_count in Dovecot
	// 2.3, restart_request_count in 2.4), but refuse a service whose processes
	// handle several sessions at once (client_limit).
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

// programOptions matches the command-line options in a service's executable
// setting, such as " -D" or " -o name=value".
var programOptions = regexp.MustCompile(` -\S+( \S+=\S*)?`)

// chainSiteScripts updates l to run the scripts of the site's post-login
// service, which listens on socket, after the hook.
func (a *configAdditions) chainSiteScripts(ctx context.Context, l *login, socket string) error {
	// Find the service that listens on the socket, or else assume that it's
	// named after the socket. Search a.siteServices, because a.site drops
	// listeners that have no settings.
	section := "service " + socket
	hasListener := func(s setting) bool { return slices.Contains(s.sections, "unix_listener "+socket) }
	if i := slices.IndexFunc(a.siteServices, hasListener); i >= 0 {
		section = a.siteServices[i].sections[0]
	}

	read := a.settingReader(ctx)
	get := func(name string) string { return expandSettings(a.site.getFor("", section+"/"+name), read) }

	words := strings.Fields(get("executable"))
	runsScripts := len(words) > 1 && filepath.Base(words[0]) == "script-login"
	if !runsScripts || get("chroot") != "" {
		return fmt.Errorf("%s uses post-login service %s, which mailraft cannot chain to; configure it to run script-login without chroot",
			l.Service, socket)
	}

	// The arguments to script-login, apart from -d, form a single command line,
	// in which each script execs the rest. Its first program may be relative to
	// libexec_dir. Make that path absolute, because script-login will no longer
	// be the one to start it.
	scripts := slices.DeleteFunc(slices.Clone(words[1:]), func(word string) bool { return word == "-d" })
	if len(scripts) > 0 && !filepath.IsAbs(scripts[0]) {
		scripts[0] = filepath.Join(read("libexec_dir"), scripts[0])
	}

	scripts = append(scripts, a.Hook(), hook.OpConfirmLogin)
	groups := a.extraGroups(ctx, a.site, section)

	// If neither the imap or pop3 service nor the site's post-login service
	// runs as root, ours must not either, or their account could become root by
	// connecting to it. Our service then runs as that one account, so the
	// site's -d option, if any, is dropped.
	hookCommand := a.Hook() + " " + hook.OpLogin
	serviceUser, scriptUser := cmp.Or(expandSettings(l.User, read), "root"), cmp.Or(get("user"), "root")
	if serviceUser != "root" && scriptUser != "root" {
		if serviceUser != scriptUser {
			return fmt.Errorf("%s runs as %s while its post-login service %s runs as %s; set user = %[2]s in both",
				l.Service, serviceUser, socket, scriptUser)
		}
		l.Command, l.ExtraGroups = "script-login "+hookCommand+" "+strings.Join(scripts, " "), strings.Join(groups, groupSeparator)
		l.ScriptUser, l.ScriptGroup = scriptUser, get("group")
		return nil
	}

	// With -d, the mailbox owner gets the socket that determines the session's
	// uid. Running the hook as root wouldn't close that hole, so keep -d and
	// warn the admin.
	if l.RunsAsMailUser = words[1] == "-d"; l.RunsAsMailUser {
		l.Command, l.ExtraGroups = "script-login -d "+hookCommand+" "+strings.Join(scripts, " "), strings.Join(groups, groupSeparator)
		a.addNote(`Your post-login service %s runs "script-login -d", which allows mail users with shell access to become root. `+
			"If you have such users, remove -d, run the service as a dedicated user, and rerun this command.", socket)
		return nil
	}

	// In all other cases our service runs as root, so that the hook can act as
	// the mailbox owner. The chroot program, with "/" as the new root, serves
	// only to switch to the scripts' original account and groups, so
	// ExtraGroups stays empty.
	chroot, err := system.LookPath("chroot")
	owner := strings.TrimSuffix(scriptUser+":"+get("group"), ":")
	if scriptUser != "root" {
		l.SiteScriptOwner = owner
	}
	l.Command = fmt.Sprintf("script-login %s %s --userspec=%s --groups=%s --skip-chdir / %s",
		hookCommand, chroot, owner, strings.Join(groups, ","), strings.Join(scripts, " "))
	return err
}

// settingReader returns a function that looks up a setting by running doveconf.
func (a *configAdditions) settingReader(ctx context.Context) func(name string) string {
	return func(name string) string {
		value, _ := a.Server().ReadSetting(ctx, name) // doveconf already worked in NewSetup
		return value
	}
}

// groupSeparator separates the names in extra_groups. Dovecot 2.3 would treat a
// space as part of a name and fail to start.
const groupSeparator = ","

// extraGroups returns the groups in section's extra_groups setting. all is the
// set of settings to read, either a.site or a.siteServices.
func (a *configAdditions) extraGroups(ctx context.Context, all settings, section string) []string {
	names := all.getFor("", section+"/extra_groups")
	for _, group := range all.find(section + "/extra_groups/*") { // Dovecot 2.4 prints the list as a section
		names += " " + group.name
	}
	return strings.Fields(strings.ReplaceAll(expandSettings(names, a.settingReader(ctx)), ",", " "))
}
