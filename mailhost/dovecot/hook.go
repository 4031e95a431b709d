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

// No user can log in while the hook is missing, or does not fit its settings. So Dovecot runs a copy among our other files, and not
// the program of the package. A renewal replaces that copy in one step, and the removal of the package leaves it alone.

// Hook returns the path of the copy. Only root can read it, so Linux lets no user attach to a hook that is not root: see ptrace(2).
func (l Layout) Hook() string { return filepath.Join(l.Server().OwnDir(), doveadm.Hook) }

// addHook reads the program to copy from beside mailraft, and records which system users run it in a login.
func (a *additions) addHook(ctx context.Context) error {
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
	for _, l := range a.Logins {
		s.IsLoginUnprivileged = s.IsLoginUnprivileged || l.ScriptUser != "" || l.RunsAsMailUser
		s.LoginUser = cmp.Or(s.LoginUser, l.ScriptUser)
		if l.SiteOwner != "" {
			s.ScriptOwners = append(s.ScriptOwners, l.SiteOwner)
		}
	}

	if s.IsLoginUnprivileged {
		a.addLookup()
	}
	return err
}

// addLookup adds a socket on which the system user in mail_uid can look up mailboxes. Dovecot needs its name for that.
func (a *additions) addLookup() {
	a.MailUser = a.own.get("imap", "mail_uid")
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

// wrapSendmail lets LMTP of Dovecot 2.3 send the mail of Sieve through the hook, which keeps the secret of the pair from the recipient.
func (a *additions) wrapSendmail(ctx context.Context) {
	if a.Version != "2.3" || !a.isPair() || a.Sendmail(ctx) == "" {
		return
	}
	a.SendmailPath = a.Hook() + " " + hook.OpSendmail + " " + a.own.get("lmtp", "sendmail_path")

	// The hook inherits the limit of LMTP, and Go reserves about a gigabyte of addresses at its start.
	const needed, unlimited, unset = 2 << 30, 0, "18446744073709551615 B"
	own := strings.TrimPrefix(a.own.get("", "service lmtp/vsz_limit"), unset)
	limit := parseSize(cmp.Or(own, a.own.get("", "default_vsz_limit")))
	if limit != unlimited && limit < needed {
		a.LMTPSizeLimit = fmt.Sprint(needed>>30, "G")
	}
}

// describeHook returns the text of hook.SettingsFile.
func (a *additions) describeHook() string {
	s := a.hookSettings
	s.Version, s.Config, s.StateDir, s.RehearsalDir = a.Version, a.Config, a.StateDir, a.RehearsalDir()
	s.Patterns, s.Expunged, s.SieveKey = a.Patterns, a.Expunged, a.SieveKey
	s.DefaultUID, s.DefaultGID = a.own.get("", "mail_uid"), a.own.get("", "mail_gid")

	text, _ := json.MarshalIndent(s, "", "  ") // strings cannot fail
	return string(text) + "\n"
}
