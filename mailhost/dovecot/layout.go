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

// RemovedFolder is doveadm's counterpart to Expunged. In a pair, it retains the
// messages that doveadm expunges, including all those removed by replication.
// It lives in a namespace that is defined only for doveadm, so users can't see
// it. It isn't replicated, so each server has its own. The double slash in its
// prefix rules out a collision, because users can't create such a name.
const (
	RemovedPrefix = "Mailraft//Removed/"
	RemovedFolder = RemovedPrefix + "mail"
)

// Layout describes how a Dovecot server organizes its mailboxes, as read from
// its configuration by ReadLayout. Replication uses one Layout for both servers
// in a pair, so they must organize their mailboxes the same way.
type Layout struct {
	Version  string // "2.3" or "2.4"
	Config   string // absolute path of the main configuration file
	StateDir string // our subdirectory of Dovecot's state_dir

	inboxSection string // section of the INBOX namespace, such as "namespace inbox"
	Prefix       string // prefix of the INBOX namespace, usually "" or "INBOX."
	Expunged     string // full name of the Expunged folder, including Prefix
	Format       string // such as "maildir"; empty if autodetected or set by the userdb
	// FolderPatterns are the doveadm mailbox patterns that match a user's own
	// folders, meaning those in the INBOX namespace. They rely on "*" not
	// crossing into other namespaces. A query with no pattern would also cover
	// virtual folders and inboxes shared by other users.
	FolderPatterns []string

	Naming mail.Naming // how LMTP maps an address to a username

	TrustsIndexes bool // doveadm may list a Maildir from its index alone, and so miss new files

	// SharedQuotaRoots names the dict quota roots, such as "quota2", that keep
	// one total for several users.
	SharedQuotaRoots []string

	HasListIndex     bool        // mailbox_list_index is enabled (the default)
	HasQuotaPlugin   bool        // doveadm loads the quota plugin
	HasACLPlugin     bool        // doveadm loads the acl plugin, and it's enabled for the user's own folders
	HasWelcomePlugin bool        // logins or deliveries load the welcome plugin, which runs a script when INBOX is created
	HasShared        bool        // a shared namespace is enabled
	MayShare         bool        // a shared namespace exists, even if only the userdb can enable it
	foreignPrefixes  []string    // name prefixes of shared and public folders, which aren't the user's own
	otherNamespaces  []namespace // enabled namespaces, except the INBOX namespace
	// userFolderNamespaces are the namespaces through which a user's folders
	// can be reached, so setup must lock Expunged in all of them. The first is
	// the INBOX namespace, with only its section and prefix set. The rest are
	// its aliases and the shared namespaces, where other users see those
	// folders. Disabled ones are included.
	userFolderNamespaces []namespace
}

// namespace is an IMAP namespace (RFC 2342) as configured in Dovecot.
type namespace struct {
	section, prefix             string
	kind                        namespaceKind
	hasOwnLocation, hasAliasFor bool
	isHidden, isListed          bool // isHidden: omitted from NAMESPACE; isListed: shown in LIST
}

// showsInboxFolders reports whether n exposes the same folders as the INBOX
// namespace, because it has no mail location of its own. That doesn't depend on
// whether it's declared as an alias with alias_for (hasAliasFor).
func (n namespace) showsInboxFolders() bool { return n.kind == personal && !n.hasOwnLocation }

// namespaceKind says whose folders a namespace holds: the user's own
// (personal), saved searches (virtual), other users' (shared) or nobody's
// (public).
type namespaceKind int

const (
	personal namespaceKind = iota
	virtual
	shared
	public
)

// ReadLayout runs doveconf to determine the layout of s. It returns an error
// for versions other than 2.3 and 2.4.
func ReadLayout(ctx context.Context, s doveadm.Server) (Layout, error) {
	l, _, err := readLayout(ctx, s)
	return l, err
}

func (l Layout) inboxName() string { return strings.TrimPrefix(l.inboxSection, "namespace ") }

// Server returns a handle for running doveadm with l's configuration.
func (l Layout) Server() doveadm.Server { return doveadm.Server{Config: l.Config} }

// readLayout is like ReadLayout but also returns the settings it read.
func readLayout(ctx context.Context, s doveadm.Server) (l Layout, all settings, err error) {
	if l.Version, l.Config, err = detectInstallation(ctx, s); err != nil {
		return l, nil, err
	}
	if l.Config, err = filepath.Abs(l.Config); err != nil {
		return l, nil, err
	}
	if all, err = readSettings(ctx, l.Config); err != nil {
		return l, nil, err
	}
	if l.StateDir, err = l.Server().ReadStateDir(ctx); err != nil {
		return Layout{}, nil, err
	}

	// The INBOX namespace is the one with "inbox = yes", whatever its name.
	l.inboxSection = "namespace inbox"
	if inbox, exists := all.findWithValue("namespace*/inbox", "yes"); exists {
		l.inboxSection = inbox.sections[0]
	}

	l.Prefix = all.getFor("imap", l.inboxSection+"/prefix")
	l.HasListIndex = all.getFor("lmtp", "mailbox_list_index") != "no" && all.getFor("imap", "mailbox_list_index") != "no"
	l.TrustsIndexes = slices.ContainsFunc(all, allowsDirtySyncs) || slices.ContainsFunc(all, limitsLockTimeout)
	l.HasACLPlugin = all.enablesACLs("doveadm", l.inboxSection)
	l.HasQuotaPlugin = all.loads("doveadm", "quota")
	l.SharedQuotaRoots = all.findSharedQuotaRoots()
	l.HasWelcomePlugin = all.loadsPlugin("welcome")
	l.Naming = readNaming(all)
	l.Expunged = l.Prefix + mail.ExpungedFolder
	// INBOX itself never has the prefix, so it may need a pattern of its own.
	l.FolderPatterns = []string{l.Prefix + "*"}
	if l.Prefix != "" {
		l.FolderPatterns = append(l.FolderPatterns, "INBOX")
	}

	inboxLocation := all.inboxLocation(l.inboxSection)
	l.Format, _, _ = strings.Cut(inboxLocation, ":")

	// Classify each namespace for which doveconf prints a prefix, even an empty one.
	l.userFolderNamespaces = []namespace{{section: l.inboxSection, prefix: l.Prefix}}
	for _, p := range all.find("namespace*/prefix") {
		n := readNamespace(all, p, inboxLocation)
		aliasesInbox := n.showsInboxFolders() && n.section != l.inboxSection
		if aliasesInbox || n.kind == shared {
			l.userFolderNamespaces = append(l.userFolderNamespaces, n)
		}
		if n.kind == shared || n.kind == public { // even if disabled, since the userdb may enable it
			l.foreignPrefixes = append(l.foreignPrefixes, variableOrFinalSeparator.ReplaceAllString(n.prefix, ""))
			l.MayShare = l.MayShare || n.kind == shared
		}
		if n.section != l.inboxSection && all.getFor("imap", n.section+"/disabled") != "yes" {
			l.otherNamespaces = append(l.otherNamespaces, n)
			l.HasShared = l.HasShared || n.kind == shared
		}
	}
	return l, all, nil
}

// enablesACLs reports whether protocol applies ACLs to the namespace with the
// given section name. Loading the plugin isn't enough: without a backend,
// "doveadm acl" fails in Dovecot 2.3 and crashes in 2.4.
func (all settings) enablesACLs(protocol, section string) bool {
	backend := cmp.Or(all.getFor(protocol, "plugin/acl"), all.getFor(protocol, section+"/acl_driver"), all.getFor(protocol, "acl_driver"))
	return backend != "" && all.loads(protocol, "acl")
}

// allowsDirtySyncs reports whether s enables an option such as
// maildir_very_dirty_syncs, which makes Dovecot trust its index. Only the
// suffix is matched, because Dovecot 2.4 may print the start of the name, such
// as "maildir", as a section.
func allowsDirtySyncs(s setting) bool {
	return strings.HasSuffix(s.name, "very_dirty_syncs") && s.value == "yes"
}

// limitsLockTimeout reports whether s lets Dovecot stop waiting for a locked
// folder early, in which case it silently falls back to the index.
func limitsLockTimeout(s setting) bool {
	return s.name == "mail_max_lock_timeout" && s.value != "0"
}

// readNamespace returns the namespace that contains the given prefix setting.
// inboxLocation is the mail location of the INBOX namespace.
func readNamespace(all settings, prefix setting, inboxLocation string) namespace {
	n := namespace{section: prefix.sections[0], prefix: prefix.value}
	get := func(name string) string { return all.getFor("imap", n.section+"/"+name) }
	location := namespaceLocation(all, n.section)

	isElsewhere := location != "" && location != inboxLocation
	n.hasOwnLocation = isElsewhere || get("mail_path") != ""
	n.hasAliasFor = len(all.find(n.section+"/alias_for")) > 0 // in Dovecot 2.3, the value is a prefix and may be empty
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

// inboxLocation returns the mail location of the INBOX namespace, given its
// section. It defaults to the global location, which is mail_location in Dovecot
// 2.3 and mail_driver in 2.4.
func (all settings) inboxLocation(section string) string {
	return cmp.Or(namespaceLocation(all, section), all.getFor("imap", "mail_location"), all.getFor("imap", "mail_driver"))
}

// namespaceLocation returns the mail location set in a namespace's section, or
// "" if it has none. That's a value such as "maildir:~/Maildir" in Dovecot 2.3,
// but just the driver, such as "maildir", in 2.4, where mail_path holds the
// path.
func namespaceLocation(all settings, section string) string {
	return cmp.Or(all.getFor("imap", section+"/location"), all.getFor("imap", section+"/mail_driver"))
}

// userNameFormats lists the auth_username_format values that cluster members
// can emulate when they work out which user an address belongs to. The keys
// have their spaces removed.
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

// readNaming determines how LMTP maps an address to a username.
func readNaming(all settings) mail.Naming {
	naming, isKnown := userNameFormats[strings.ReplaceAll(all.getFor("lmtp", "auth_username_format"), " ", "")]
	naming.IsUnknown = !isKnown
	naming.Delimiters = all.getFor("lmtp", "recipient_delimiter")
	return naming
}

// variableOrFinalSeparator matches the end of a namespace prefix that isn't
// common to all of its folders. That's either everything from the first
// variable on ("shared/%%u/" becomes "shared/"), or else the trailing
// separator, which the root folder's name doesn't have ("Public/" becomes
// "Public").
var variableOrFinalSeparator = regexp.MustCompile(`[%$].*|.$`)

// IsForeign reports whether folder's name suggests that it is shared or public,
// rather than one of the user's own. It only compares prefixes, so
// "Publications" matches the namespace "Public/", and every name matches a
// namespace with an empty prefix.
func (l Layout) IsForeign(folder string) bool {
	return slices.ContainsFunc(l.foreignPrefixes, func(start string) bool { return strings.HasPrefix(folder, start) })
}
