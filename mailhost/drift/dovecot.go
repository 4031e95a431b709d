package drift

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"mailraft/mailhost/doveadm"
)

// This file adds Dovecot's settings and users to an inventory. We let doveconf
// hide the passwords it recognizes, because they can legitimately differ, for
// example if each server has its own SQL database.

var (
	// versionHeading captures "2.3" from the first line of doveconf's output,
	// such as "# 2.3.19.1 (9b53102964): /etc/dovecot/dovecot.conf".
	versionHeading = regexp.MustCompile(`^# (\d+\.\d+)\.`)
	// sectionHeading captures a section's kind and optional name from lines
	// such as `passdb {`, `service imap {` and `mailbox "Sent Items" {`.
	sectionHeading = regexp.MustCompile(`^([^\s"]+)(?: ("(?:[^"\\]|\\.)*"|[^\s=]\S*))? \{$`)

	// These four patterns match a setting's full path, including its sections,
	// such as "service imap/process_limit".
	//
	// dovecotCertificate matches the settings that name a certificate file.
	// Dovecot 2.4 prints ssl_server_cert_file as "ssl_server/cert_file".
	dovecotCertificate = regexp.MustCompile(`\bssl_(alt_)?cert$|\bssl_server[_/](alt_)?cert_file$`)
	// dovecotKeyPath matches the settings for certificates, keys and DH
	// parameters. Their values can differ between servers, so we only compare
	// whether they're set.
	dovecotKeyPath = regexp.MustCompile(`\bssl_(\w+[_/])?(cert|key|dh)(_file|_password)?$`)
	// dovecotOurs matches what mailraft configures itself, and so doesn't
	// compare: doveadm_password, IMAP's capability list, and any section with a
	// name like "service mailraft-imap".
	dovecotOurs = regexp.MustCompile(` mailraft[\w-]*(/|$)|\bdoveadm_password$|^protocol imap/imap_capability$`)
	// dovecotUnordered matches lists whose order doesn't matter.
	dovecotUnordered = regexp.MustCompile(`(protocols|plugins|networks|listen|address|mechanisms|extensions|capability)$`)

	// quotaField matches the userdb fields that set a quota limit. It excludes
	// fields that depend on usage, such as quota_over_flag.
	quotaField = regexp.MustCompile(`quota.*(rule\d*|size|count|percentage|extra)$`)
)

// readDovecot adds Dovecot's version, settings and certificates.
func (in *Inventory) readDovecot(ctx context.Context, d doveadm.Server) error {
	out, err := doveadm.RunProgram(ctx, "doveconf", "-c", d.Config, "-n")
	mechanisms, mechanismsErr := doveadm.RunProgram(ctx, "doveconf", "-c", d.Config, "auth_mechanisms")
	if err != nil || mechanismsErr != nil {
		return redactedCommandError("doveconf -n")
	}

	in.addDovecot(out)
	in.addMechanisms(mechanisms)
	return nil
}

// mechanismNoise matches everything in "doveconf auth_mechanisms" output except
// the enabled mechanisms. Dovecot 2.4 may print the list as a section with one
// line per mechanism.
var mechanismNoise = regexp.MustCompile(`auth_mechanisms|\S+ = no\b|= yes\b|[={}]`)

// addMechanisms adds a single item for the output of "doveconf
// auth_mechanisms", which, unlike "doveconf -n", includes the default. It
// replaces whatever addDovecot found, which in Dovecot 2.4 can be one item per
// mechanism. It's a crossVersionItem because a dovecotItem is only compared if
// both servers run the same Dovecot version.
func (in *Inventory) addMechanisms(text string) {
	const name, isUnordered = "Dovecot auth_mechanisms", true
	maps.DeleteFunc(in.Items, func(other string, _ Item) bool { return strings.HasPrefix(other, name) })

	list := normalizeList(mechanismNoise.ReplaceAllString(strings.ToLower(text), ""), isUnordered)
	in.Items[name] = Item{Kind: crossVersionItem, Value: list, Shown: list}
}

// addDovecot adds the settings in the output of "doveconf -n", under names such
// as "Dovecot service imap/process_limit". It also takes Dovecot's version, and
// a hostname to mask, from the comments there.
func (in *Inventory) addDovecot(text string) {
	var sections []string
	var isEmpty bool           // the innermost section has no lines so far
	counts := map[string]int{} // occurrences of each section path

	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		heading := sectionHeading.FindStringSubmatch(line)
		key, value, isSetting := strings.Cut(line, " =")
		within := func(name string) string { return strings.Join(append(slices.Clone(sections), name), "/") }

		switch {
		case strings.HasPrefix(line, "#"):
			if name, isHostName := strings.CutPrefix(line, "# Hostname:"); isHostName {
				in.addHostName(name)
			}
			if match := versionHeading.FindStringSubmatch(line); match != nil {
				in.Version = match[1]
			}

		case heading != nil:
			name := redactSection(heading[1], strings.Trim(heading[2], `"`))
			in.addDatabaseOrder(heading[1], name)

			// Number repeated sections that have no visible name, so that they
			// don't overwrite each other: "passdb", "passdb 2" and so on. That
			// applies to Dovecot 2.3's passdb and userdb, and to redacted
			// names.
			counts[within(name)]++
			isNameless := isDatabase(name) || strings.Contains(name, redactedText)
			if count := counts[within(name)]; count > 1 && isNameless {
				name += " " + strconv.Itoa(count)
			}
			sections = append(sections, name)

		case line == "}" && len(sections) > 0:
			if isEmpty { // even an empty section matters: "quota user { }" enables the quota
				in.addDovecotSetting(strings.Join(sections, "/"), presentValue)
			}
			sections = sections[:len(sections)-1]

		case isSetting:
			in.addDovecotSetting(within(redactName(key)), strings.Trim(value, ` "`))
		}
		isEmpty = heading != nil
	}
}

// isDatabase reports whether word is "passdb" or "userdb". Given a whole
// section heading, it's therefore only true if the section has no name.
func isDatabase(word string) bool { return word == "passdb" || word == "userdb" }

// addDatabaseOrder records the order of named passdb and userdb sections,
// because Dovecot 2.4 queries them in that order.
func (in *Inventory) addDatabaseOrder(kind, section string) {
	name, isNamed := strings.CutPrefix(section, kind+" ")
	isNamedDatabase := isDatabase(kind) && isNamed
	if isNamedDatabase && !dovecotOurs.MatchString(section) {
		order := strings.TrimSpace(in.Items["Dovecot "+kind+" order"].Value + " " + name)
		in.Items["Dovecot "+kind+" order"] = Item{Kind: dovecotItem, Value: order, Shown: order}
	}
}

// addDovecotSetting adds the setting with the given full path. If it refers to
// a certificate file, the DNS names in that file are added too.
func (in *Inventory) addDovecotSetting(name, value string) {
	if dovecotCertificate.MatchString(name) {
		// A leading "<" tells Dovecot to read the value from a file.
		in.addCertificates("Dovecot", strings.TrimPrefix(value, "<"))
	}
	if dovecotKeyPath.MatchString(name) {
		value = presentValue
	}

	in.Items["Dovecot "+name] = Item{
		Kind:        dovecotItem,
		Value:       value,
		Shown:       redactDovecotSetting(name, value),
		IsUnordered: dovecotUnordered.MatchString(name),
		IsOurs:      dovecotOurs.MatchString(name),
	}
}

// readUsers adds the users and their quota fields. It only queries the userdb
// and doesn't open any mailboxes.
func (in *Inventory) readUsers(ctx context.Context, d doveadm.Server) error {
	users, err := d.ListUsers(ctx)
	if err != nil {
		return redactedCommandError("doveadm user '*'")
	}

	// Leave out names with wildcards. doveadm would treat one as a pattern, and
	// look up none of the other users in the batch.
	users = slices.DeleteFunc(users, func(name string) bool { return strings.ContainsAny(name, "*?") })
	slices.Sort(users)

	const usersPerCommand = 500
	for batch := range slices.Chunk(slices.Compact(users), usersPerCommand) {
		// Ignore the error, because the exit code only reflects the last
		// unknown or failed user. The output tells us more: a disabled account
		// is reported as not existing, while a failed lookup leaves the user
		// out.
		out, _ := d.Doveadm(ctx, append([]string{"user", "-u", "--"}, batch...)...)
		in.addUsers(string(out))

		for _, user := range batch {
			if _, ok := in.Items["user "+user]; !ok {
				return redactedCommandError("doveadm user -u " + user)
			}
		}
	}
	return nil
}

var unknownUser = regexp.MustCompile(`^userdb lookup: user (.*) doesn't exist$`)

// addUsers adds the users and quota fields in the output of "doveadm user -u".
// A user who was listed but "doesn't exist" is recorded as disabled. The output
// looks like this:
//
//	userdb: anna@example.org
//	  quota_rule: *:storage=1G
//	userdb lookup: user bert@example.org doesn't exist
func (in *Inventory) addUsers(text string) {
	var user string
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		field, value, _ := strings.Cut(line, ": ")
		unknown := unknownUser.FindStringSubmatch(line)

		switch {
		case unknown != nil:
			in.Items["user "+unknown[1]] = Item{Kind: userItem, Value: disabledValue, Shown: disabledValue}

		case field == "userdb":
			user = value
			in.Items["user "+user] = Item{Kind: userItem, Value: presentValue, Shown: presentValue}

		case quotaField.MatchString(strings.TrimSpace(field)):
			quota := in.Items["quota for "+user]
			quota.Kind, quota.Parent, quota.IsUnordered = quotaItem, "user "+user, true
			quota.Value += " " + strings.TrimSpace(field) + "=" + value
			quota.Shown = strings.TrimSpace(quota.Shown + " " + redactUnlessScalar(value))
			in.Items["quota for "+user] = quota
		}
	}
}
