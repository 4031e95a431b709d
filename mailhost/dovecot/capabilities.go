package dovecot

import (
	"context"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/system"
)

// After a failover, a client that uses QRESYNC (RFC 7162) never learns that the
// UIDs which only the failed server knew are gone, so a pair doesn't advertise
// it. Dovecot 2.3 can't remove a single capability, and adds nothing to an
// explicit list. This file therefore works out the whole list. We can't get it
// from an IMAP session, which would create a mailbox and record a login.

// builtInCapabilities matches the default list in Dovecot's imap executable. It
// differs between releases, and doveconf doesn't print it.
var builtInCapabilities = regexp.MustCompile(`IMAP4rev1 [ -~]* QRESYNC[ -~]*`)

// capabilitiesByPlugin holds what Dovecot's own IMAP plugins always advertise.
var capabilitiesByPlugin = map[string]string{
	"imap_acl":          "ACL RIGHTS=texk",
	"imap_filter_sieve": "FILTER=SIEVE",
	"imap_old_stats":    "",
	"imap_quota":        "QUOTA",
	"imap_sieve":        "",
	"imap_zlib":         "COMPRESS=DEFLATE",
}

// hideQResync sets a.Capabilities for a Dovecot 2.3 pair.
func (a *configAdditions) hideQResync(ctx context.Context) {
	if !a.isPair() || a.Version != "2.3" || !a.site.serves("imap") {
		return
	}

	// Dovecot would drop the connections that match both the site's section and ours.
	for _, s := range a.site {
		if s.name == "imap_capability" && len(s.sections) > 0 && conditionalSection.MatchString(s.sections[0]) {
			a.addNote(`Cannot disable QRESYNC because "%s" sets imap_capability. Move that setting to "protocol imap", `+
				"or mail clients can show stale messages after a failover.", s.sections[0])
			return
		}
	}

	// An empty list means Dovecot's defaults, and a leading "+" adds to them.
	list, isAddition := strings.CutPrefix(a.site.getFor("imap", "imap_capability"), "+")
	if list == "" || isAddition {
		dir, _ := a.Server().ReadSetting(ctx, "libexec_dir") // locatePrograms reports a failure
		program, _ := system.ReadFile(filepath.Join(dir, "imap"))
		builtIn := builtInCapabilities.Find(program)
		if builtIn == nil {
			a.addNote("Cannot find the capabilities of %s/imap. Set imap_capability to a list without QRESYNC, "+
				"or mail clients can show stale messages after a failover.", dir)
			return
		}
		a.warnAboutUnknownCapabilities()
		list = strings.Join(slices.Concat([]string{string(builtIn), list}, a.site.listOptionalCapabilities()), " ")
	}

	isQResync := func(name string) bool { return strings.EqualFold(name, "QRESYNC") }
	if names := strings.Fields(list); slices.ContainsFunc(names, isQResync) {
		a.Capabilities = strings.Join(slices.DeleteFunc(names, isQResync), " ")
	}
}

func (a *configAdditions) warnAboutUnknownCapabilities() {
	for _, plugin := range a.site.plugins("imap") {
		if _, isKnown := capabilitiesByPlugin[plugin]; !isKnown && strings.Contains(plugin, "imap") {
			a.addNote(`If plugin %s has an IMAP capability, keep advertising it with "imap_capability = +NAME" and rerun this command.`, plugin)
		}
	}
}

// listOptionalCapabilities returns what Dovecot 2.3 adds to its built-in
// capabilities with these settings. An element can hold several names, or none.
func (all settings) listOptionalCapabilities() (names []string) {
	get := func(name string) string { return all.getPluginSetting("imap", name) }
	addIf := func(name string, isEnabled bool) {
		if isEnabled {
			names = append(names, name)
		}
	}

	hasAttributes := get("mail_attribute_dict") != ""
	addIf("LITERAL+", get("imap_literal_minus") != "yes")
	addIf("LITERAL-", get("imap_literal_minus") == "yes")
	addIf("SEARCH=FUZZY", all.loads("imap", "fts") && slices.Contains([]string{"solr", "lucene", "elastic"}, get("fts")))
	addIf("NOTIFY", get("mailbox_list_index") != "no")
	addIf("URLAUTH URLAUTH=BINARY", hasAttributes && get("imap_urlauth_host") != "")
	addIf("METADATA", hasAttributes && get("imap_metadata") == "yes")
	names = append(names, "SPECIAL-USE") // implied by any mailbox section, such as ours for Expunged

	addIf("IMAPSIEVE="+get("imapsieve_url"), all.loads("imap", "imap_sieve") && get("imapsieve_url") != "")
	for _, plugin := range all.plugins("imap") {
		names = append(names, capabilitiesByPlugin[plugin])
	}
	return names
}
