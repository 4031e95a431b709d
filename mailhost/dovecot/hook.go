package dovecot

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hook"
)

// This file installs the hook and writes the settings file that it reads. The
// methods here only fill in fields, from which Setup.Plan later produces the
// files.
//
// Nobody can log in if the hook is missing or doesn't match its settings file.
// Dovecot therefore runs a copy that we keep next to our configuration, rather
// than the packaged binary. Reconfiguring replaces the copy atomically, and
// removing the package leaves it in place.

// Hook returns the path of the copy of the hook that Dovecot runs. Anyone can
// execute the file, but only root can read it. That stops users from attaching
// a debugger to the hook even when it runs unprivileged. See ptrace(2).
func (l Layout) Hook() string { return filepath.Join(l.Server().OwnDir(), doveadm.Hook) }

// addHook loads the hook binary from the directory of the running executable
// and records which accounts run it at login. It must run after addLock, which
// sets up the login hook because the lock depends on it, and lists the affected
// protocols (IMAP and POP3) in a.Logins.
func (a *configAdditions) addHook(ctx context.Context) error {
	self, err := system.Executable()
	if err != nil {
		return err
	}
	content, err := system.ReadFile(filepath.Join(filepath.Dir(self), doveadm.Hook))
	if err != nil {
		return fmt.Errorf("%s is missing: %w; install it next to mailraft, from the same package or archive", doveadm.Hook, err)
	}
	a.hookProgram = string(content)

	s := &a.hookSettings
	s.BaseDir, err = a.Server().ReadSetting(ctx, "base_dir")
	// Record which non-root accounts run the hook, so that package selftest can
	// check that they're able to.
	for _, l := range a.Logins {
		s.IsLoginUnprivileged = s.IsLoginUnprivileged || l.ScriptUser != "" || l.RunsAsMailUser
		s.LoginUser = cmp.Or(s.LoginUser, l.ScriptUser)
		if l.SiteScriptOwner != "" {
			s.ScriptOwners = append(s.ScriptOwners, l.SiteScriptOwner)
		}
	}

	if s.IsLoginUnprivileged {
		a.addUserdbSocket()
	}
	return err
}

// addUserdbSocket adds a socket on which a hook that isn't root can query the
// userdb. The templates create the socket if a.MailUser, its owner, is set.
// That's the mail_uid account, which Dovecot needs as a name rather than a
// number. If mail_uid is unset, or is a number with no account, the hook uses
// Dovecot's default socket instead.
func (a *configAdditions) addUserdbSocket() {
	a.MailUser = a.site.getFor("imap", "mail_uid")
	if _, err := strconv.Atoi(a.MailUser); err == nil {
		owner, err := system.LookupUserID(a.MailUser)
		if err != nil {
			a.addNote("mail_uid has no system account, so mailraft's hook may be unable to look up users. "+
				`Run "useradd --system --uid %s vmail", then rerun this command.`, a.MailUser)
			a.MailUser = ""
			return
		}
		a.MailUser = owner.Username
	}

	if a.MailUser != "" {
		a.hookSettings.LookupSocket = filepath.Join(a.hookSettings.BaseDir, "mailraft-userdb")
	}
}

// wrapSendmail overrides LMTP's sendmail_path in a Dovecot 2.3 pair, so that
// Sieve redirects and replies go through the hook. That version leaks its
// connection to the config service to sendmail, which runs as the recipient.
// The recipient could use it to read the doveadm password that the two servers
// share, so the hook closes it before running the real sendmail.
func (a *configAdditions) wrapSendmail(ctx context.Context) {
	// a.SendmailProgram is empty if Dovecot sends such mail over SMTP instead.
	if a.Version != "2.3" || !a.isPair() || a.SendmailProgram(ctx) == "" {
		return
	}
	a.SendmailPath = a.Hook() + " " + hook.OpSendmail + " " + a.site.getFor("lmtp", "sendmail_path")

	// The hook inherits LMTP's limit on address space (vsz_limit), and the Go
	// runtime reserves about 1 GB at startup, so raise the limit if it's too
	// low. When a service has no limit of its own, doveconf prints the largest
	// uint64. We trim that to "", so that default_vsz_limit applies.
	const neededBytes, unlimited, unset = 2 << 30, 0, "18446744073709551615 B"
	serviceLimit := strings.TrimPrefix(a.site.getFor("" /* protocol */, "service lmtp/vsz_limit"), unset)
	limit := parseSize(cmp.Or(serviceLimit, a.site.getFor("", "default_vsz_limit")))
	if limit != unlimited && limit < neededBytes {
		a.LMTPSizeLimit = fmt.Sprint(neededBytes>>30, "G")
	}
}

// renderHookSettings returns the contents of hook.SettingsFile.
func (a *configAdditions) renderHookSettings() string {
	s := a.hookSettings
	s.Version, s.Config, s.StateDir, s.SelfTestDir = a.Version, a.Config, a.StateDir, a.SelfTestDir()
	s.FolderPatterns, s.Expunged, s.SieveKey = a.FolderPatterns, a.Expunged, a.SieveKey
	s.DefaultUID, s.DefaultGID = a.site.getFor("", "mail_uid"), a.site.getFor("", "mail_gid")

	text, _ := json.MarshalIndent(s, "", "  ")
	return string(text) + "\n"
}
