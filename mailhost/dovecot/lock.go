package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/system"
)

// The folder for deleted mail is the evidence that a message was deleted and not lost, and it does not count for the quota.
// So users must neither see nor change it. This file locks it with Dovecot's plugin acl. Three rules hold:
//
//  1. The lock applies to the protocols that act for users, including those that run their Sieve rules, and never to doveadm.
//     The plugin lazy_expunge and autoexpunge ignore it.
//  2. Where the site has ACLs, we only take rights away. Where it has none, all other folders stay as open as they were, and
//     no file dovecot-acl is read. A site can have ACLs in one protocol, and none in another.
//  3. The master user of the members may read the folder. Our hook puts it into a group for that.
//
// No ACL keeps a user from renaming a folder to a name that is free, so the hook also creates the folder.

var lockedProtocols = []string{"imap", "pop3", "lmtp", "lda"}

const indexer = "indexer-worker"

// protocolsToLock returns lockedProtocols, plus the search indexer if there are
// virtual folders. An indexer that can see Expunged adds deleted mail to those
// folders, which crashes the IMAP sessions that have them open.
func (a *additions) protocolsToLock() []string {
	if a.own.lists(indexer, "mail_plugins", "virtual") && a.own.lists(indexer, "mail_plugins", "fts") {
		return append(slices.Clone(lockedProtocols), indexer)
	}
	return lockedProtocols
}

// lockAdditions are the values for the templates that concern the lock.
type lockAdditions struct {
	Locks       []lock   // empty: the folder is not locked
	LockedNames []string // all names under which a user could reach such a folder; only Dovecot 2.3 needs them
	// OpenNames match the shared and public folders that Dovecot 2.3 opens to all users where the site has no ACLs. A namespace
	// that the site adds later stays closed until the next setup, because our settings override the ACLs that come with it.
	OpenNames []string
	// DoveadmACL replaces the site's setting acl for doveadm, if that names a file that gets our rules.
	DoveadmACL string

	aclFiles []File
}

// lock has the settings for one protocol.
type lock struct {
	Protocol   string
	LoadPlugin bool
	HasOwnACL  bool // the site has ACLs in this protocol; in Dovecot 2.4, each namespace says so

	ACL string // the setting acl of Dovecot 2.3; empty: it stays

	Namespaces []lockedNamespace // of Dovecot 2.4
	// IgnoresOwnACL says that the site has ACL settings of Dovecot 2.4 that must stay without effect when we load the plugin.
	IgnoresOwnACL bool
}

// lockedNamespace is a namespace that shows the user's own folders.
type lockedNamespace struct {
	Name      string
	HasOwnACL bool
}

// addLock adds the lock. If the site's settings prevent that, it refuses a pair, whose rules rely on the lock. A single
// server only gets a note.
func (a *additions) addLock(ctx context.Context) error {
	// a.Readers has the protocols that delete mail. If all of them keep it in a folder of the site's choice, ours needs no lock.
	usesExpunged := slices.ContainsFunc(a.Readers, func(r reader) bool { return r.Folder == a.Expunged })
	if !usesExpunged {
		return nil
	}

	lockFolder := a.lockBySettings
	if a.Version == "2.3" {
		lockFolder = a.lockByFiles
	}
	failure := errors.Join(a.addLogins(ctx), a.checkACLSettings(), a.checkUserFields(ctx), lockFolder())

	if failure != nil && a.isPair() {
		return explainEach("replication requires blocking user access to folder "+a.Expunged+", but", failure)
	}
	if a.LacksLock = failure != nil; a.LacksLock {
		a.lockAdditions, a.Logins = lockAdditions{aclFiles: a.listFilesWithoutRules()}, nil
		a.addNote("Users can see and modify folder %s because %v. Then rerun this command.", a.Expunged, failure)
	}
	return nil
}

// explainEach puts a text before each error that errors.Join has joined, so that each can be listed alone.
func explainEach(text string, err error) (all error) {
	joined, isJoined := err.(interface{ Unwrap() []error })
	if !isJoined {
		return fmt.Errorf("%s %w", text, err)
	}
	for _, one := range joined.Unwrap() {
		all = errors.Join(all, explainEach(text, one))
	}
	return all
}

// checkACLSettings returns an error if the lock would break the site, or if we cannot tell where the site has ACLs.
func (a *additions) checkACLSettings() error {
	var found preflightErrors
	for _, s := range a.own {
		if s.name == "mail_full_filesystem_access" && s.value == "yes" {
			found.add("mail_full_filesystem_access is incompatible with ACLs; disable it")
		}

		isConditional := len(s.sections) > 0 && otherFilter.MatchString(s.sections[0])
		if isConditional && s.concernsACL() {
			found.add(`"%s" contains ACL settings; move them to the top level or to a section such as "protocol imap"`, s.sections[0])
		}

		matchesPrefix := s.value != "" && strings.HasPrefix(a.Prefix, strings.TrimSuffix(s.value, "*"))
		if strings.HasPrefix(s.name, "acl_ignore_namespace") && matchesPrefix {
			found.add("%s disables ACLs for %s; remove that setting", s.name, a.inbox)
		}
	}
	return found.join()
}

// otherFilter matches the sections whose settings apply under another condition than one protocol.
var otherFilter = regexp.MustCompile(`^(protocol !|local|remote)`)

func (s setting) concernsACL() bool {
	loadsPlugin := s.name == "mail_plugins" && hasWord(s.value, "acl")
	isOfPlugin := s.name == "acl" || strings.HasPrefix(s.name, "acl_")
	return s.isACLRule() || loadsPlugin || isOfPlugin
}

// isACLRule reports whether a setting belongs to a section of Dovecot 2.4 such as "acl anyone".
func (s setting) isACLRule() bool {
	return slices.ContainsFunc(s.sections, func(section string) bool { return strings.HasPrefix(section, "acl ") })
}

// checkUserFields returns an error if the user database turns ACLs on, because we would take the site for one without ACLs.
// It also does so if that database adds namespaces, or if logins would not work as before with our hook.
func (a *additions) checkUserFields(ctx context.Context) error {
	if a.skipsUsers && a.LacksLock { // the cause may be in the user database, and our hook would then break logins
		return errors.New("a preflight check failed during the last setup")
	}
	if a.skipsUsers {
		return nil
	}

	var found preflightErrors
	isNamed := map[string]bool{} // by field, because most users have the same ones
	hasUID := a.own.get("", "mail_uid") != ""
	users, _ := a.Server().ListUsers(ctx) // a single server need not list its users
	for _, user := range SampleUsers(users) {
		fields, _ := a.Server().Doveadm(ctx, "-f", "tab", "user", "--", user)
		hasUID = hasUID || a.hasUIDField(ctx, user)

		for _, field := range findNewFields(aclField, fields, isNamed) {
			found.add("the userdb entry for %s sets %s; move it to Dovecot's configuration", user, field)
		}
		if a.Version == "2.4" {
			for _, field := range findNewFields(capitalField, fields, isNamed) {
				found.add("the userdb entry for %s sets %s, which Dovecot drops when running a post-login script; "+
					"give that section a lowercase name", user, field)
			}
		}
	}

	// The hook gets neither the settings of a protocol nor the user of its service, and takes root for no owner.
	for _, l := range a.Logins {
		hasOwnUID := l.User != "" || a.own.get(l.Service, "mail_uid") != ""
		if hasOwnUID && !hasUID {
			found.add("mailraft's hook cannot determine the mail owner in %s; set mail_uid and mail_gid globally", l.Service)
		}
	}
	return found.join()
}

// hasUIDField reports whether the user database itself names the system user of a mailbox.
func (a *additions) hasUIDField(ctx context.Context, user string) bool {
	// Without -u, doveadm would also print the setting mail_uid of a protocol.
	uid, _ := a.Server().Doveadm(ctx, "user", "-u", "-f", "uid", "--", user) // an unknown user has no field
	return strings.TrimSpace(string(uid)) != ""
}

// These match lines of "doveadm user".
var (
	aclField     = regexp.MustCompile(`(?m)^(acl|acl_driver|mail_plugins|mail_plugins/acl|mail_full_filesystem_access|namespace)\t`)
	capitalField = regexp.MustCompile(`(?m)^([^\t\n]*/[^\t\n]*[A-Z][^\t\n]*)\t`)
)

// lockBySettings adds the lock to Dovecot 2.4, which has its ACLs among its settings, and turns them on for each namespace.
// These settings do not reach into a shared namespace, so the hook also gives the folder an ACL file.
func (a *additions) lockBySettings() error {
	hasRules := slices.ContainsFunc(a.own, setting.isACLRule)
	hasDriver := slices.ContainsFunc(a.own, func(s setting) bool { return s.name == "acl_driver" && s.value != "" })
	if hasRules && !a.own.lists("imap", "mail_plugins", "acl") { // they would take effect, or else LIST would show the folder
		return errors.New("your ACL rules aren't enabled for IMAP; load the acl plugin for imap, or remove the rules")
	}
	if path := a.own.get("imap", "acl_global_path"); path != "" {
		a.addNote("Any line in %s that matches %s gives users access to that folder. Move those rules into Dovecot's configuration.",
			path, a.Expunged)
	}

	// After an upgrade, that file still has our rules for Dovecot 2.3, which would now keep the service out of the folder too.
	a.aclFiles = a.listFilesWithoutRules()

	hasUncopiedACLs := a.own.lists("imap", "mail_plugins", "imap_acl") && !a.own.lists("doveadm", "mail_plugins", "acl")
	if a.isPair() && hasUncopiedACLs {
		a.addNote("Folders with user-modified ACLs can't be replicated unless you also load the acl plugin for doveadm.")
	}

	hasSettings := hasRules || hasDriver
	var unprotected []string
	for _, protocol := range a.protocolsToLock() {
		l := lock{Protocol: protocol, LoadPlugin: !a.own.lists(protocol, "mail_plugins", "acl")}
		l.IgnoresOwnACL = hasSettings && l.LoadPlugin

		// a.views has each namespace through which a user's folders can be reached: the personal ones, and the shared ones.
		for _, n := range a.views {
			hasACL := !l.LoadPlugin && cmp.Or(a.own.get(protocol, n.section+"/acl_driver"), a.own.get(protocol, "acl_driver")) != ""
			switch {
			case n.kind == personal:
				l.Namespaces = append(l.Namespaces, lockedNamespace{Name: strings.TrimPrefix(n.section, "namespace "), HasOwnACL: hasACL})
			case !hasACL && protocol != "pop3" && protocol != indexer:
				unprotected = append(unprotected, protocol)
			}
		}
		a.Locks = append(a.Locks, l)
	}

	if len(unprotected) > 0 {
		a.addNote("A shared namespace has no ACLs in %s, so it gives users access to all folders, including %s. "+
			"Load the acl plugin there and set acl_driver.", strings.Join(slices.Compact(unprotected), ", "), a.Expunged)
	}
	return nil
}

// lockByFiles adds the lock to Dovecot 2.3, which reads one global ACL file. If the site has one, our rules go into it,
// so that the site's later changes still take effect at once.
func (a *additions) lockByFiles() error {
	for _, n := range a.views {
		a.LockedNames = append(a.LockedNames, ownerVariable.ReplaceAllString(n.prefix, "*")+mail.ExpungedFolder)
	}
	a.OpenNames = a.listForeignPatterns()

	rules := a.render("acl")
	ownPath, openPath := filepath.Join(a.Dir, "acl"), filepath.Join(a.Dir, "acl-open")
	texts := map[string]string{}

	// Choose for each protocol the file that gets our rules.
	for _, protocol := range a.protocolsToLock() {
		site := a.findGlobalACL(protocol)
		siteRules, err := site.readRules()
		l := lock{Protocol: protocol, LoadPlugin: !a.own.lists(protocol, "mail_plugins", "acl"), HasOwnACL: site.isOn}

		// Without ACLs of the site, the plugin needs the template "acl-open" too, which keeps all other folders open.
		switch {
		case !site.isOn:
			l.ACL, texts[openPath] = "vfile:"+openPath, a.render("acl-open")+rules
		case site.path == "":
			l.ACL, texts[ownPath] = "vfile:"+ownPath+site.options, rules
		case errors.Is(err, fs.ErrNotExist):
			texts[site.path] = rules + createdRemark
		case err != nil:
			return fmt.Errorf("mailraft cannot add rules to your global ACLs: %w; point the acl setting to a single file for all users",
				err)
		default:
			texts[site.path] = rules + siteRules
		}
		a.Locks = append(a.Locks, l)
	}

	for _, path := range slices.Sorted(maps.Keys(texts)) {
		a.aclFiles = append(a.aclFiles, File{Path: path, New: texts[path], Mode: 0o644})
	}

	// Our rules would also keep the service out of the folder.
	if site := a.findGlobalACL("doveadm"); site.isOn && texts[site.path] != "" {
		siteRules := strings.TrimPrefix(texts[site.path], rules)
		copied := File{Path: filepath.Join(a.Dir, "acl-doveadm"), New: siteRules, Mode: 0o644, original: site.path}
		a.DoveadmACL, a.aclFiles = "vfile:"+copied.Path+site.options, append(a.aclFiles, copied)
		a.addNote("doveadm uses a copy of %s. Rerun this command whenever you change that file.", site.path)
	}
	return nil
}

// listForeignPatterns returns a pattern for each shared or public namespace, also for one in a section such as "protocol imap".
func (s *Setup) listForeignPatterns() (patterns []string) {
	isForeign := map[string]bool{}
	for _, kind := range slices.Concat(s.own.find("namespace*/type"), s.own.find("*/namespace*/type")) {
		isForeign[kind.nameSection()] = isForeign[kind.nameSection()] || kind.value != "private"
	}

	for _, prefix := range slices.Concat(s.own.find("namespace*/prefix"), s.own.find("*/namespace*/prefix")) {
		if isForeign[prefix.nameSection()] {
			patterns = append(patterns, prefixEnd.ReplaceAllString(prefix.value, "")+"*")
		}
	}
	return patterns
}

// ownerVariable matches a variable in the prefix of a namespace, such as %%u.
var ownerVariable = regexp.MustCompile(`%+(\{[^}]*\}|[^a-z]*[a-z])`)

// globalACL is the site's setting acl of Dovecot 2.3, such as "vfile:/etc/dovecot/acl:cache_secs=300".
type globalACL struct {
	isOn    bool   // the plugin is loaded, and has this setting
	path    string // may be empty
	options string // empty, or with its colon
}

func (s *Setup) findGlobalACL(protocol string) globalACL {
	value := s.own.get(protocol, "plugin/acl")
	_, rest, _ := strings.Cut(value, ":")
	path, _, _ := strings.Cut(rest, ":")
	return globalACL{isOn: value != "" && s.own.lists(protocol, "mail_plugins", "acl"), path: path, options: rest[len(path):]}
}

// readRules returns the text of the file without our rules.
func (g globalACL) readRules() (string, error) {
	if strings.Contains(g.path, "%") {
		return "", fmt.Errorf("%s is a per-user path", g.path)
	}
	text, err := system.ReadFile(g.path)
	return ourRules.ReplaceAllString(string(text), ""), err
}

// ourRules matches the text of the template "acl".
var ourRules = regexp.MustCompile(`(?ms)^# BEGIN mailraft rules.*?^# END mailraft rules\.\n`)

// createdRemark marks a global ACL file that the site has named, but did not have.
const createdRemark = "# Created by mailraft. You can add your own rules.\n"

// listFilesWithoutRules returns the site's global ACL files that have our rules, with their text without these.
func (s *Setup) listFilesWithoutRules() (files []File) {
	for _, protocol := range lockedProtocols {
		path := cmp.Or(s.findGlobalACL(protocol).path, s.own.get(protocol, "acl_global_path"))
		text, _ := system.ReadFile(path) // most sites have none
		isListed := slices.ContainsFunc(files, func(f File) bool { return f.Path == path })
		if ourRules.Match(text) && !isListed {
			files = append(files, File{Path: path, New: ourRules.ReplaceAllString(string(text), "")})
		}
	}
	return files
}

// removeRules takes our rules out of the site's global ACL files.
func (s *Setup) removeRules() error {
	for _, f := range s.listFilesWithoutRules() {
		var err error
		if f.New == createdRemark {
			err = os.Remove(system.Path(f.Path))
		} else {
			err = f.write(f.New)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
