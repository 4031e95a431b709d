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

	Naming mail.Naming // how LMTP finds the name of a user

	TrustsIndexes bool // doveadm may answer from the index of a Maildir, without having looked for new files

	HasListIndex bool        // Dovecot keeps an index of the folder list, as it does by default
	HasQuota     bool        // doveadm loads the plugin quota
	HasWelcome   bool        // logins or deliveries load the welcome plugin
	HasShared    bool        // there is a shared namespace
	MayShare     bool        // there is one, or a disabled one that the user database may enable
	foreign      []string    // how the names of shared and public folders begin
	namespaces   []namespace // all but the one with INBOX, and disabled ones
	views        []namespace // those that show the folders of a user, also disabled ones; the one with INBOX is the first
}

// namespace is a namespace of Dovecot (RFC 2342).
type namespace struct {
	section, prefix         string
	kind                    namespaceKind
	hasOwnLocation, isAlias bool
	isHidden, isListed      bool // in the replies to NAMESPACE and to LIST
}

// showsOwnFolders reports whether a namespace has the same folders as the one with INBOX.
func (n namespace) showsOwnFolders() bool { return n.kind == personal && !n.hasOwnLocation }

type namespaceKind int

const (
	personal namespaceKind = iota
	virtual
	shared
	public
)

// ReadLayout returns the layout of a Dovecot.
func ReadLayout(ctx context.Context, s doveadm.Server) (Layout, error) {
	l, _, err := readLayout(ctx, s)
	return l, err
}

// nameInbox returns the name of the namespace with INBOX.
func (l Layout) nameInbox() string { return strings.TrimPrefix(l.inbox, "namespace ") }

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
	if l.StateDir, err = l.Server().FindStateDir(ctx); err != nil {
		return Layout{}, nil, err
	}

	l.inbox = "namespace inbox"
	if inbox, exists := all.findWith("namespace*/inbox", "yes"); exists {
		l.inbox = inbox.sections[0]
	}

	l.Prefix = all.get("imap", l.inbox+"/prefix")
	l.HasListIndex = all.get("lmtp", "mailbox_list_index") != "no" && all.get("imap", "mailbox_list_index") != "no"
	l.TrustsIndexes = slices.ContainsFunc(all, allowsDirtySyncs) || slices.ContainsFunc(all, limitsLockTimeout)
	l.HasQuota = all.lists("doveadm", "mail_plugins", "quota")
	l.HasWelcome = all.loadsPlugin("welcome")
	l.Naming = readNaming(all)
	l.Expunged = l.Prefix + mail.ExpungedFolder
	l.Patterns = []string{l.Prefix + "*"}
	if l.Prefix != "" {
		l.Patterns = append(l.Patterns, "INBOX")
	}

	home := cmp.Or(findLocation(all, l.inbox), all.get("imap", "mail_location"), all.get("imap", "mail_driver"))
	l.Format, _, _ = strings.Cut(home, ":")

	// Sort the other namespaces. The lock on Expunged must cover each of the views. foreign lets IsForeign recognize folders that
	// are not the user's own, and the setup checks the namespaces.
	l.views = []namespace{{section: l.inbox, prefix: l.Prefix}}
	for _, p := range all.find("namespace*/prefix") {
		n := readNamespace(all, p, home)
		isSecondName := n.showsOwnFolders() && n.section != l.inbox
		if isSecondName || n.kind == shared {
			l.views = append(l.views, n)
		}
		if n.kind == shared || n.kind == public { // also a disabled one, because the user database may enable it
			l.foreign = append(l.foreign, prefixEnd.ReplaceAllString(n.prefix, ""))
			l.MayShare = l.MayShare || n.kind == shared
		}
		if n.section != l.inbox && all.get("imap", n.section+"/disabled") != "yes" {
			l.namespaces = append(l.namespaces, n)
			l.HasShared = l.HasShared || n.kind == shared
		}
	}
	return l, all, nil
}

// allowsDirtySyncs reports whether a setting lets Dovecot trust an index. Dovecot 2.4 prints the start of its name as a section.
func allowsDirtySyncs(s setting) bool {
	return strings.HasSuffix(s.name, "very_dirty_syncs") && s.value == "yes"
}

// limitsLockTimeout reports whether a setting lets Dovecot give up early on a locked folder. It then uses the index, without an error.
func limitsLockTimeout(s setting) bool {
	return s.name == "mail_max_lock_timeout" && s.value != "0"
}

// readNamespace returns the namespace to which a setting prefix belongs. home is the location of the user's mail.
func readNamespace(all settings, prefix setting, home string) namespace {
	n := namespace{section: prefix.sections[0], prefix: prefix.value}
	get := func(name string) string { return all.get("imap", n.section+"/"+name) }
	location := findLocation(all, n.section)

	isElsewhere := location != "" && location != home
	n.hasOwnLocation = isElsewhere || get("mail_path") != ""
	n.isAlias = len(all.find(n.section+"/alias_for")) > 0 // in Dovecot 2.3, its value is a prefix, and can be empty
	n.isHidden, n.isListed = get("hidden") == "yes", get("list") != "no"

	switch {
	case get("type") == "shared":
		n.kind = shared
	case get("type") == "public":
		n.kind = public
	case strings.HasPrefix(location, "virtual"):
		n.kind = virtual
	}
	return n
}

func findLocation(all settings, section string) string {
	return cmp.Or(all.get("imap", section+"/location"), all.get("imap", section+"/mail_driver"))
}

// userNameFormats has the values of auth_username_format that the boundary can imitate, without their spaces.
var userNameFormats = map[string]mail.Naming{
	"":                       {},
	"%u":                     {},
	"%{user}":                {},
	"%Lu":                    {IsLowerCase: true},
	"%{user|lower}":          {IsLowerCase: true},
	"%n":                     {DropsDomain: true},
	"%{user|username}":       {DropsDomain: true},
	"%Ln":                    {IsLowerCase: true, DropsDomain: true},
	"%{user|username|lower}": {IsLowerCase: true, DropsDomain: true},
	"%{user|lower|username}": {IsLowerCase: true, DropsDomain: true},
}

// readNaming returns how LMTP turns an address into the name that it looks up.
func readNaming(all settings) mail.Naming {
	naming, isKnown := userNameFormats[strings.ReplaceAll(all.get("lmtp", "auth_username_format"), " ", "")]
	naming.IsUnknown = !isKnown
	naming.Delimiters = all.get("lmtp", "recipient_delimiter")
	return naming
}

// prefixEnd matches what the prefix of a namespace does not share with all of its folders: the variables for the owner,
// and the separator, which the name of its root lacks.
var prefixEnd = regexp.MustCompile(`[%$].*|.$`)

// IsForeign reports whether a folder may be a shared or a public one, judged by its name.
func (l Layout) IsForeign(folder string) bool {
	return slices.ContainsFunc(l.foreign, func(start string) bool { return strings.HasPrefix(folder, start) })
}
