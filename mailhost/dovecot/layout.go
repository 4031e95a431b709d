package dovecot

import (
	"cmp"
	"context"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm"
)

// RemovedFolder keeps the mail that doveadm removes, and so all mail that a synchronization removes. Each server has its
// own, in a namespace that only doveadm knows. Users do not see it, and it is not synchronized. No user can create a folder
// with two slashes in a row, so none is mistaken for it.
const (
	RemovedPrefix = "Mailraft//Removed/"
	RemovedFolder = RemovedPrefix + "mail"
)

// Layout is what we need to know about the mailboxes of a Dovecot. Both servers of a pair must have the same.
type Layout struct {
	Version  string // "2.3" or "2.4"
	Config   string // main configuration file, as an absolute path
	StateDir string // our directory below Dovecot's state_dir

	inbox    string // section of the namespace with INBOX, such as "namespace inbox"
	Prefix   string // of that namespace
	Expunged string // mail.ExpungedFolder with that prefix
	Format   string // such as "maildir"; empty if Dovecot detects it, or the user database sets it
	// Patterns match the user's own folders, which are those of that namespace. In a pattern of doveadm, "*" enters no other
	// namespace. A query without a pattern also covers virtual folders, and each inbox that a colleague shares with the user.
	Patterns []string

	HasListIndex bool     // Dovecot keeps an index of the folder list, as it does by default
	HasQuota     bool     // doveadm loads the plugin quota
	HasShared    bool     // there is a shared namespace
	foreign      []string // how the names of shared and public folders begin
	separate     []string // sections of personal namespaces with a location of their own, which "doveadm sync" leaves out
}

// ReadLayout returns the layout of a Dovecot.
func ReadLayout(ctx context.Context, s doveadm.Server) (Layout, error) {
	l, _, err := readLayout(ctx, s)
	return l, err
}

// Server returns the Dovecot that has this layout.
func (l Layout) Server() doveadm.Server { return doveadm.Server{Config: l.Config} }

// readLayout returns the layout, and all settings.
func readLayout(ctx context.Context, s doveadm.Server) (l Layout, all settings, err error) {
	if l.Version, l.Config, err = findInstallation(ctx, s); err != nil {
		return l, nil, err
	}
	if l.Config, err = filepath.Abs(l.Config); err != nil {
		return l, nil, err
	}
	if all, err = readSettings(ctx, l.Config); err != nil {
		return l, nil, err
	}
	stateDir, err := l.Server().ReadSetting(ctx, "state_dir")
	l.StateDir = filepath.Join(stateDir, "mailraft")
	l.inbox = "namespace inbox"
	if inbox, exists := all.findWith("namespace*/inbox", "yes"); exists {
		l.inbox = inbox.sections[0]
	}
	l.Prefix = all.get("imap", l.inbox+"/prefix")
	l.HasListIndex = all.get("lmtp", "mailbox_list_index") != "no" && all.get("imap", "mailbox_list_index") != "no"
	l.HasQuota = all.lists("doveadm", "mail_plugins", "quota")
	l.Expunged = l.Prefix + mail.ExpungedFolder
	l.Patterns = []string{l.Prefix + "*"}
	if l.Prefix != "" {
		l.Patterns = append(l.Patterns, "INBOX")
	}
	findLocation := func(section string) string {
		return cmp.Or(all.get("imap", section+"/location"), all.get("imap", section+"/mail_driver"))
	}
	home := cmp.Or(findLocation(l.inbox), all.get("imap", "mail_location"), all.get("imap", "mail_driver"))
	l.Format, _, _ = strings.Cut(home, ":")
	for _, p := range all.find("namespace*/prefix") {
		section := p.sections[0]
		location := findLocation(section)
		hasOwnLocation := location != "" && location != home || all.get("imap", section+"/mail_path") != ""
		isDisabled := all.get("imap", section+"/disabled") == "yes"
		switch kind := all.get("imap", section+"/type"); {
		case kind == "shared" || kind == "public": // the user database may enable a disabled one
			l.HasShared = l.HasShared || kind == "shared" && !isDisabled
			l.foreign = append(l.foreign, prefixEnd.ReplaceAllString(p.value, ""))
		case section == l.inbox || isDisabled || strings.HasPrefix(location, "virtual"):
		case hasOwnLocation:
			l.separate = append(l.separate, section)
		}
	}
	return l, all, err
}

// prefixEnd matches what the prefix of a namespace does not share with all of its folders: the variables for the owner,
// and the separator, which the name of its root lacks.
var prefixEnd = regexp.MustCompile(`[%$].*|.$`)

// IsForeign reports whether a folder may be a shared or a public one, judged by its name.
func (l Layout) IsForeign(folder string) bool {
	return slices.ContainsFunc(l.foreign, func(start string) bool { return strings.HasPrefix(folder, start) })
}
