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

// This file reads the settings and the users of Dovecot. It lets doveconf hide the passwords that it knows, because each server
// may have its own, for example for its SQL database.

var (
	versionHeading = regexp.MustCompile(`^# (\d+\.\d+)\.`)
	sectionHeading = regexp.MustCompile(`^([^\s"]+)(?: ("(?:[^"\\]|\\.)*"|[^\s=]\S*))? \{$`)

	// These match the name of a setting with its sections. Dovecot 2.4 prints ssl_server_cert_file in a section ssl_server.
	dovecotCertificate = regexp.MustCompile(`\bssl_(alt_)?cert$|\bssl_server[_/](alt_)?cert_file$`)
	dovecotKeyPath     = regexp.MustCompile(`\bssl_(\w+[_/])?(cert|key|dh)(_file|_password)?$`)
	dovecotOurs        = regexp.MustCompile(` mailraft[\w-]*(/|$)|\bdoveadm_password$`)
	dovecotUnordered   = regexp.MustCompile(`(protocols|plugins|networks|listen|address|mechanisms|extensions|capability)$`)

	// quotaField matches the fields of a user database that set a limit. Other fields, such as quota_over_flag, follow the usage.
	quotaField = regexp.MustCompile(`quota.*(rule\d*|size|count|percentage|extra)$`)
)

func (in *Inventory) readDovecot(ctx context.Context, d doveadm.Server) error {
	out, err := doveadm.RunProgram(ctx, "doveconf", "-c", d.Config, "-n")
	mechanisms, failure := doveadm.RunProgram(ctx, "doveconf", "-c", d.Config, "auth_mechanisms")
	if err != nil || failure != nil {
		return explainFailure("doveconf -n")
	}

	in.addDovecot(out)
	in.addMechanisms(mechanisms)
	return nil
}

// noMechanism matches all but the enabled mechanisms in a list. Dovecot 2.4 may print it as a section with a line for each.
var noMechanism = regexp.MustCompile(`auth_mechanisms|\S+ = no\b|= yes\b|[={}]`)

// addMechanisms adds the output of "doveconf auth_mechanisms", in place of the setting. Unlike that, it includes the default.
func (in *Inventory) addMechanisms(text string) {
	const name, isUnordered = "Dovecot auth_mechanisms", true
	maps.DeleteFunc(in.Items, func(other string, _ Item) bool { return strings.HasPrefix(other, name) })

	list := normalizeList(noMechanism.ReplaceAllString(strings.ToLower(text), ""), isUnordered)
	in.Items[name] = Item{Kind: behaviorItem, Value: list, Shown: list}
}

// addDovecot adds the output of "doveconf -n". A setting gets a name such as "Dovecot service imap/process_limit".
func (in *Inventory) addDovecot(text string) {
	var sections []string
	var isEmpty bool           // the innermost section has no line yet
	counts := map[string]int{} // of the sections with the same name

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
			name := nameSection(heading[1], strings.Trim(heading[2], `"`))
			in.addDatabaseOrder(heading[1], name)

			// The sections passdb and userdb of Dovecot 2.3 have no names, so they get numbers.
			counts[within(name)]++
			isNameless := isDatabase(name) || strings.Contains(name, hidden)
			if count := counts[within(name)]; count > 1 && isNameless {
				name += " " + strconv.Itoa(count)
			}
			sections = append(sections, name)

		case line == "}" && len(sections) > 0:
			if isEmpty { // "quota user { }" turns the quota on
				in.addDovecotSetting(strings.Join(sections, "/"), present)
			}
			sections = sections[:len(sections)-1]

		case isSetting:
			in.addDovecotSetting(within(showName(key)), strings.Trim(value, ` "`))
		}
		isEmpty = heading != nil
	}
}

func isDatabase(kind string) bool { return kind == "passdb" || kind == "userdb" }

// addDatabaseOrder notes the order of named user and password databases, because Dovecot 2.4 asks them in that order.
func (in *Inventory) addDatabaseOrder(kind, section string) {
	name, isNamed := strings.CutPrefix(section, kind+" ")
	isNamedDatabase := isDatabase(kind) && isNamed
	if isNamedDatabase && !dovecotOurs.MatchString(section) {
		order := strings.TrimSpace(in.Items["Dovecot "+kind+" order"].Value + " " + name)
		in.Items["Dovecot "+kind+" order"] = Item{Kind: dovecotItem, Value: order, Shown: order}
	}
}

func (in *Inventory) addDovecotSetting(name, value string) {
	if dovecotCertificate.MatchString(name) {
		in.addCertificates("Dovecot", strings.TrimPrefix(value, "<"))
	}
	if dovecotKeyPath.MatchString(name) {
		value = present
	}

	in.Items["Dovecot "+name] = Item{
		Kind:        dovecotItem,
		Value:       value,
		Shown:       showDovecotSetting(name, value),
		IsUnordered: dovecotUnordered.MatchString(name),
		IsOurs:      dovecotOurs.MatchString(name),
	}
}

// readUsers adds the users and their quotas. It asks only the user database, and opens no mailbox.
func (in *Inventory) readUsers(ctx context.Context, d doveadm.Server) error {
	users, err := d.ListUsers(ctx)
	if err != nil {
		return explainFailure("doveadm user '*'")
	}

	// doveadm would take such a name for a pattern, and look up none of the others.
	users = slices.DeleteFunc(users, func(name string) bool { return strings.ContainsAny(name, "*?") })
	slices.Sort(users)

	const usersPerCommand = 500
	for some := range slices.Chunk(slices.Compact(users), usersPerCommand) {
		// The exit code is that of the last unknown or failed user, so only the output tells a disabled account from a failure.
		out, _ := d.Doveadm(ctx, append([]string{"user", "-u", "--"}, some...)...)
		in.addUsers(string(out))

		for _, user := range some {
			if _, isAnswered := in.Items["user "+user]; !isAnswered {
				return explainFailure("doveadm user -u " + user)
			}
		}
	}
	return nil
}

var unknownUser = regexp.MustCompile(`^userdb lookup: user (.*) doesn't exist$`)

// addUsers adds the output of "doveadm user -u".
func (in *Inventory) addUsers(text string) {
	var user string
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		field, value, _ := strings.Cut(line, ": ")
		unknown := unknownUser.FindStringSubmatch(line)

		switch {
		case unknown != nil:
			in.Items["user "+unknown[1]] = Item{Kind: userItem, Value: disabled, Shown: disabled}

		case field == "userdb":
			user = value
			in.Items["user "+user] = Item{Kind: userItem, Value: present, Shown: present}

		case quotaField.MatchString(strings.TrimSpace(field)):
			quota := in.Items["quota for "+user]
			quota.Kind, quota.Parent, quota.IsUnordered = quotaItem, "user "+user, true
			quota.Value += " " + strings.TrimSpace(field) + "=" + value
			quota.Shown = strings.TrimSpace(quota.Shown + " " + showQuota(value))
			in.Items["quota for "+user] = quota
		}
	}
}
