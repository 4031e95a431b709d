package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm"
)

// To the site's other plugins, a copy to Expunged or a mailbox created by
// replication looks like something the user did. This file keeps those plugins
// behaving as they did before setup, and rejects configurations where that
// isn't possible. docs/pair/plugins.md describes the remaining differences.

// pluginAdditions holds the template values for the site's plugins.
type pluginAdditions struct {
	MuteWelcome bool // doveadm must not run the welcome script
	// NestedScripts are the imapsieve scripts that must be disabled for
	// Expunged individually on Dovecot 2.4 (see imapsieve.go).
	NestedScripts []nestedScript

	// The remaining fields only apply to Dovecot 2.3.
	QuotaRules []quotaRule // one per quota root (the settings quota, quota2 and so on)
	// SkipRules keep imapsieve scripts from running on copies to Expunged.
	SkipRules []skipRule
	// EndOfRules is the prefix of the rule after ours, such as
	// "imapsieve_mailbox4". Dovecot stops reading rules at the first one
	// without a name, so we blank this one's. Otherwise our rules could fill a
	// gap in the numbering and activate later ones.
	EndOfRules      string
	IndexExclusions []string // names of two unused fts_autoindex_exclude settings for the hidden folders, or empty
	Capabilities    string   // new value of imap_capability, or empty to keep the site's
}

// quotaRule names the settings, such as "quota_rule2", that exempt Expunged and
// RemovedFolder from a quota root. ForExpunged has quotaRuleRepeats names.
// ForRemoved is the next free name, which the template only uses for doveadm in
// a pair.
type quotaRule struct {
	ForExpunged []string
	ForRemoved  string
}

// adaptPlugins adds the settings that the site's plugins need. It must run
// after addExpunged, which fills in a.ExpungeConfigs.
func (a *configAdditions) adaptPlugins(ctx context.Context) error {
	a.exemptFromAntispam()
	a.exemptFromIndexing()
	a.moveWelcomeToHook()
	a.warnAboutVirtualFolders()
	a.hideQResync(ctx)
	a.warnAboutFilesystemQuota()
	a.warnAboutUnreplicatedACLs()
	a.warnAboutGlobalExpungers()
	return errors.Join(a.checkConditionalPlugins(), a.exemptFromQuota(), a.exemptFromImapsieve(),
		a.checkFolderKeys(), a.checkPluginFields(ctx))
}

// exemptFromAntispam adds the folders for deleted mail to antispam_trash. The
// antispam plugin treats a copy out of the spam folder as a report of ham
// unless the destination is a trash folder, so deleting spam would mistrain the
// filter.
func (a *configAdditions) exemptFromAntispam() {
	for i, r := range a.ExpungeConfigs {
		if r.Folder != "" && a.site.loads(r.Protocol, "antispam") {
			trash := a.site.getPluginSetting(r.Protocol, "antispam_trash")
			a.ExpungeConfigs[i].AntispamTrash = strings.TrimPrefix(trash+";"+r.Folder, ";")
		}
	}
}

// exemptFromIndexing keeps RemovedFolder and the mail held during a reseed out
// of the search index. The indexer doesn't know that namespace, and would log
// errors. The template only uses IndexExclusions if it defines the namespace.
func (a *configAdditions) exemptFromIndexing() {
	if a.site.getFor("doveadm", "plugin/fts_autoindex") != "" {
		a.IndexExclusions = a.site.findUnusedNames("doveadm", "fts_autoindex_exclude", 2 /* count */)
	}
}

// quotaRuleRepeats is how many times we repeat our quota rule for Expunged.
// Dovecot 2.3 reads rules from numbered slots (quota_rule, quota_rule2 and so
// on) and stops at the first empty one, so we have to use the lowest free
// slots. The userdb can override any of them for a user, so we fill several to
// make it likely that one survives.
const quotaRuleRepeats = 9

var quotaRootName = regexp.MustCompile(`^quota\d?$`)

// exemptFromQuota keeps deleted mail from counting against the quota. It returns
// an error for a backend that can't exempt folders.
func (a *configAdditions) exemptFromQuota() error {
	var problems preflightErrors
	var roots []string
	if a.Version == "2.3" && a.site.loadsPlugin("quota") {
		roots = append(roots, "quota") // even if it isn't in the configuration, since the userdb may define it
	}

	// Find the quota roots, which Dovecot 2.3 defines in the plugin section.
	// (The parsed name of an unnamed section ends in a space.)
	for _, s := range a.site {
		if !quotaRootName.MatchString(s.name) || !slices.Contains(s.sections, "plugin ") {
			continue
		}
		if !slices.Contains(roots, s.name) {
			roots = append(roots, s.name)
		}
		if backendArgs, isDirsize := strings.CutPrefix(s.value, "dirsize"); isDirsize && a.site.loadsPlugin("quota") {
			problems.add("the dirsize quota backend would count deleted mail, so users could not free any space; "+
				`set "%s = count%s" and "quota_vsizes = yes"`, s.name, backendArgs)
		}
	}

	for _, root := range roots {
		slots := a.site.findUnusedNames("" /* protocol */, root+"_rule", quotaRuleRepeats+1)
		a.QuotaRules = append(a.QuotaRules, quotaRule{ForExpunged: slots[:quotaRuleRepeats], ForRemoved: slots[quotaRuleRepeats]})
		a.warnAboutSkippedLimits(root, slots[0])
	}
	return problems.join()
}

// warnAboutSkippedLimits warns about the site's quota limits (rules that start
// with "*:") that come after emptySlot, the first gap in root's numbered rules.
// Dovecot has ignored them so far, unless the userdb fills the gap. Our rule is
// about to fill it for everyone, which activates them.
func (a *configAdditions) warnAboutSkippedLimits(root, emptySlot string) {
	for _, rule := range a.site.find("plugin/" + root + "_rule[2-9]") {
		if rule.name > emptySlot && strings.HasPrefix(rule.value, "*:") {
			a.addNote("%s = %s will also apply to users who get no %s from the userdb. Dovecot has ignored it for them until now.",
				rule.name, rule.value, emptySlot)
		}
	}
}

func (a *configAdditions) warnAboutFilesystemQuota() {
	backends := slices.Concat(a.site.find("plugin/quota"), a.site.find("plugin/quota[0-9]"), a.site.find("quota */*driver"))
	if slices.ContainsFunc(backends, func(s setting) bool { return strings.HasPrefix(s.value, "fs") }) {
		a.addNote(`Deleted mail will count against filesystem quotas for %d days. See "Quotas" in docs/pair/plugins.md.`, a.KeepDeletedDays)
	}
}

var (
	// dictQuotaUser captures the username field of a dict quota root.
	dictQuotaUser = regexp.MustCompile(`^dict:[^:]*:((?:%\{[^}]*\}|[^:])+):`)
	// userVariable matches a variable that differs for each user, with any modifiers.
	userVariable = regexp.MustCompile(`%[A-Z]*([unh]|\{(user|username|home)\})`)
)

// findSharedQuotaRoots returns the dict quota roots that store their usage under
// a name that isn't the user's, such as the domain. Dovecot 2.4 has no such roots.
func (all settings) findSharedQuotaRoots() (roots []string) {
	for _, s := range slices.Concat(all.find("plugin/quota"), all.find("plugin/quota[0-9]")) {
		if match := dictQuotaUser.FindStringSubmatch(s.value); match != nil && !userVariable.MatchString(match[1]) {
			roots = append(roots, s.name)
		}
	}
	return roots
}

// moveWelcomeToHook makes our hook responsible for triggering the site's
// welcome script, which the welcome plugin runs when Dovecot creates a user's
// INBOX. After setup, it's often one of our doveadm commands that creates
// INBOX. The script would then run on both servers of a pair if doveadm loads
// the plugin, and not at all if it doesn't.
//
// We therefore disable the script for doveadm in a pair. WelcomeOverrides give
// doveadm the plugin and script that logins or deliveries use, and the hook
// applies them only to its first command on a mailbox.
func (a *configAdditions) moveWelcomeToHook() {
	if !a.HasWelcomePlugin {
		return
	}
	a.MuteWelcome = a.isPair() && a.site.loads("doveadm", "welcome")

	overrides := []string{"mail_plugins=" + addWord(strings.Join(a.site.plugins("doveadm"), " "), "welcome")}
	if script := cmp.Or(a.site.getFor("imap", "plugin/welcome_script"), a.site.getFor("lmtp", "plugin/welcome_script")); script != "" {
		overrides = append(overrides, "plugin/welcome_script="+script)
	}
	a.hookSettings.WelcomeOverrides = overrides
}

// warnAboutVirtualFolders asks the admin to exclude Expunged from virtual
// folders, where doveadm could otherwise add deleted mail to their indexes.
func (a *configAdditions) warnAboutVirtualFolders() {
	for _, n := range a.otherNamespaces {
		if n.kind == virtual {
			a.addNote(`%s has virtual folders. Add the line "-%s" to each dovecot-virtual file that selects folders with a wildcard.`,
				n.section, a.Expunged)
		}
	}
}

// warnAboutUnreplicatedACLs warns if users can edit their folders' ACLs
// (imap_acl), but replication can't see them. We don't load the plugin for
// doveadm ourselves, because the ACLs would then restrict the admin's commands.
func (a *configAdditions) warnAboutUnreplicatedACLs() {
	if a.isPair() && a.site.loads("imap", "imap_acl") && !a.site.loads("doveadm", "acl") {
		a.addNote("Folders with user-modified ACLs can't be replicated unless you also load the acl plugin for doveadm.")
	}
}

// checkFolderKeys rejects a pair that uses mail_crypt with per-folder keys.
// Dovecot stores those keys under the folder's GUID, which can change when the
// two servers' mailboxes are merged after a failover.
func (a *configAdditions) checkFolderKeys() error {
	if !a.isPair() || !a.site.loadsPlugin("mail_crypt") {
		return nil
	}

	curve, globalKey := "crypt_user_key_curve", "crypt_global_public_key_file"
	if a.Version == "2.3" {
		curve, globalKey = "mail_crypt_curve", "mail_crypt_global_public_key"
	}
	isSet := func(name string) bool {
		return cmp.Or(a.site.getPluginSetting("imap", name), a.site.getPluginSetting("lmtp", name)) != ""
	}
	// Folder keys are in use if a curve is configured for generating them and
	// there's no global key.
	if !isSet(curve) || isSet(globalKey) {
		return nil
	}

	return fmt.Errorf("replication does not support mail_crypt folder keys (%s), "+
		"because merging folders after a failover would make their mail unreadable; use a global key (%s) instead; "+
		`see "Encrypted mail" in docs/pair/plugins.md`, curve, globalKey)
}

// pluginField matches the userdb fields, as printed by "doveadm user", that would
// override our plugin settings or bypass checkFolderKeys.
var pluginField = regexp.MustCompile(`(?m)^(imapsieve_mailbox\d+_name|antispam_trash|mail_crypt_curve|crypt_user_key_curve)\t`)

// checkPluginFields returns an error if any user in a sample has a field that
// matches pluginField. Each field is reported once. It does nothing if
// a.skipUserdb is set.
func (a *configAdditions) checkPluginFields(ctx context.Context) error {
	hasFolderKeyRisk := a.isPair() && a.site.loadsPlugin("mail_crypt")
	mayTrainSpamFilter := a.site.loadsPlugin("imap_sieve") || a.site.loadsPlugin("antispam")
	if a.skipUserdb || !(mayTrainSpamFilter || hasFolderKeyRisk) {
		return nil
	}

	var problems preflightErrors
	reported := map[string]bool{}
	users, _ := a.Server().ListUsers(ctx) // a single server's userdb needn't support listing, which leaves no users to check
	for _, user := range SampleUsers(users) {
		fields, _ := a.Server().Execute(ctx, doveadm.LookupCommand(user)) // a disabled account has no fields
		for _, field := range unreportedFields(pluginField, fields, reported) {
			problems.add("the userdb sets %s for %s, but mailraft needs the same value for all users; "+
				"move it to Dovecot's configuration", field, user)
		}
	}
	return problems.join()
}
