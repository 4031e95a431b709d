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
// behaving as they did before setup, and rejects configurations where that isn't
// possible. docs/install/plugins.md describes the remaining differences.

// pluginAdditions holds the template values for the site's plugins.
type pluginAdditions struct {
	MuteWelcome   bool           // doveadm must not run the welcome script
	NestedScripts []nestedScript // only for Dovecot 2.4

	// The remaining fields only apply to Dovecot 2.3.
	QuotaRules     []quotaRule // one per quota root
	SkipRules      []skipRule
	EndOfRules     string // prefix of the first imapsieve rule after ours
	IndexExclusion string // setting that keeps the indexer out of RemovedFolder, or empty
}

// quotaRule names the settings that exempt our two folders from a quota root.
type quotaRule struct {
	ForExpunged []string
	ForRemoved  string
}

// adaptPlugins adds the settings that the site's plugins need. It must run after
// addExpunged.
func (a *additions) adaptPlugins(ctx context.Context) error {
	a.exemptFromAntispam()
	a.exemptFromIndexing()
	a.moveWelcomeToHook()
	a.warnAboutVirtualFolders()
	a.warnAboutQResync()
	a.warnAboutFilesystemQuota()
	return errors.Join(a.exemptFromQuota(), a.exemptFromImapsieve(), a.checkFolderKeys(), a.checkPluginFields(ctx))
}

// exemptFromAntispam declares our folders as trash. The antispam plugin reports
// a copy from the spam folder to anywhere else as ham.
func (a *additions) exemptFromAntispam() {
	for i, r := range a.Readers {
		if r.Folder != "" && a.site.listContains(r.Protocol, "mail_plugins", "antispam") {
			trash := a.site.getPluginSetting(r.Protocol, "antispam_trash")
			a.Readers[i].AntispamTrash = strings.TrimPrefix(trash+";"+r.Folder, ";")
		}
	}
}

// exemptFromIndexing keeps RemovedFolder out of the search index. The indexer
// doesn't know that namespace, and would log errors.
func (a *additions) exemptFromIndexing() {
	if a.site.get("doveadm", "plugin/fts_autoindex") != "" {
		a.IndexExclusion = a.site.findUnused("doveadm", "fts_autoindex_exclude", 1)[0]
	}
}

// quotaRuleRepeats is the number of slots that get our rule for Expunged. The
// userdb can override any slot, and Dovecot 2.3 stops reading at the first empty
// one, so no single slot is safe.
const quotaRuleRepeats = 9

var quotaRootName = regexp.MustCompile(`^quota\d?$`)

// exemptFromQuota keeps deleted mail from counting against the quota. It returns
// an error for a backend that can't exempt folders.
func (a *additions) exemptFromQuota() error {
	var found preflightErrors
	var roots []string
	if a.Version == "2.3" && a.site.loadsPlugin("quota") {
		roots = append(roots, "quota") // the userdb may define it
	}

	for _, s := range a.site {
		if !quotaRootName.MatchString(s.name) || !slices.Contains(s.sections, "plugin ") {
			continue
		}
		if !slices.Contains(roots, s.name) {
			roots = append(roots, s.name)
		}
		if rest, isDirsize := strings.CutPrefix(s.value, "dirsize"); isDirsize && a.site.loadsPlugin("quota") {
			found.add("the dirsize quota backend would count deleted mail, so users could not free any space; "+
				`set "%s = count%s" and "quota_vsizes = yes"`, s.name, rest)
		}
	}

	for _, root := range roots {
		slots := a.site.findUnused("", root+"_rule", quotaRuleRepeats+1)
		a.QuotaRules = append(a.QuotaRules, quotaRule{ForExpunged: slots[:quotaRuleRepeats], ForRemoved: slots[quotaRuleRepeats]})
		a.warnAboutSkippedLimits(root, slots[0])
	}
	return found.join()
}

// warnAboutSkippedLimits names the limits that follow an empty slot. Dovecot has
// ignored them so far, unless the userdb fills that slot.
func (a *additions) warnAboutSkippedLimits(root, emptySlot string) {
	for _, rule := range a.site.find("plugin/" + root + "_rule[2-9]") {
		if rule.name > emptySlot && strings.HasPrefix(rule.value, "*:") {
			a.addNote("%s = %s will also apply to users who get no %s from the userdb. Dovecot has ignored it for them until now.",
				rule.name, rule.value, emptySlot)
		}
	}
}

func (a *additions) warnAboutFilesystemQuota() {
	backends := slices.Concat(a.site.find("plugin/quota"), a.site.find("plugin/quota[0-9]"), a.site.find("quota */*driver"))
	if slices.ContainsFunc(backends, func(s setting) bool { return strings.HasPrefix(s.value, "fs") }) {
		a.addNote(`Deleted mail will count against filesystem quotas for %d days. See "Quotas" in docs/install/plugins.md.`, a.KeepDeletedDays)
	}
}

// moveWelcomeToHook makes our hook responsible for triggering the welcome script.
// The script runs when Dovecot creates INBOX, which our own commands would
// otherwise do on both servers, or without the plugin noticing.
func (a *additions) moveWelcomeToHook() {
	if !a.HasWelcome {
		return
	}
	a.MuteWelcome = a.isPair() && a.site.listContains("doveadm", "mail_plugins", "welcome")

	overrides := []string{"mail_plugins=" + addWord(a.site.plugins("doveadm"), "welcome")}
	if script := cmp.Or(a.site.get("imap", "plugin/welcome_script"), a.site.get("lmtp", "plugin/welcome_script")); script != "" {
		overrides = append(overrides, "plugin/welcome_script="+script)
	}
	a.hookSettings.WelcomeOverrides = overrides
}

func (a *additions) warnAboutVirtualFolders() {
	for _, n := range a.namespaces {
		if n.kind != virtual {
			continue
		}

		a.addNote(`%s has virtual folders. Add the line "-%s" to each dovecot-virtual file that selects folders with a wildcard.`,
			n.section, a.Expunged)
		if a.isPair() {
			a.addNote("If you cloned the second server or copied mail to it, delete its virtual folder indexes. "+
				`Otherwise users can delete the wrong message in %s after a switchover. See "Virtual folders" in docs/install/plugins.md.`, n.prefix)
		}
	}
}

// warnAboutQResync asks the admin of a Dovecot 2.3 pair to disable QRESYNC. We
// can't do it for them, because that version only accepts a complete capability
// list, which would hide whatever plugins and updates add to it.
func (a *additions) warnAboutQResync() {
	list := a.site.get("imap", "imap_capability")
	isAdvertised := list == "" || strings.HasPrefix(list, "+") || hasWord(list, "QRESYNC")
	if a.isPair() && a.Version == "2.3" && isAdvertised {
		a.addNote(`Mail clients that use QRESYNC can show stale messages after a failover. See "Disable QRESYNC" in docs/install/clients.md.`)
	}
}

// checkFolderKeys rejects a pair that uses mail_crypt with per-folder keys.
// Dovecot stores those keys under the folder's GUID, which a merge can change.
func (a *additions) checkFolderKeys() error {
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
	if !isSet(curve) || isSet(globalKey) {
		return nil
	}

	return fmt.Errorf("replication does not support mail_crypt folder keys (%s), "+
		"because merging folders after a failover would make their mail unreadable; use a global key (%s) instead; "+
		`see "Encrypted mail" in docs/install/plugins.md`, curve, globalKey)
}

// pluginField matches the userdb fields, as printed by "doveadm user", that would
// override our plugin settings or bypass checkFolderKeys.
var pluginField = regexp.MustCompile(`(?m)^(imapsieve_mailbox\d+_name|antispam_trash|mail_crypt_curve|crypt_user_key_curve)\t`)

// checkPluginFields returns an error if any user in a sample has a field that
// matches pluginField.
func (a *additions) checkPluginFields(ctx context.Context) error {
	hasFolderKeyRisk := a.isPair() && a.site.loadsPlugin("mail_crypt")
	hasTraining := a.site.loadsPlugin("imap_sieve") || a.site.loadsPlugin("antispam")
	if a.skipUserdb || !(hasTraining || hasFolderKeyRisk) {
		return nil
	}

	var found preflightErrors
	reported := map[string]bool{}
	users, _ := a.Server().ListUsers(ctx) // a single server doesn't have to list its users
	for _, user := range SampleUsers(users) {
		fields, _ := a.Server().Execute(ctx, doveadm.LookupCommand(user)) // a disabled account has no fields
		for _, field := range unreportedFields(pluginField, fields, reported) {
			found.add("the userdb sets %s for %s, but mailraft needs the same value for all users; "+
				"move it to Dovecot's configuration", field, user)
		}
	}
	return found.join()
}
