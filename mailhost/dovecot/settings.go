package dovecot

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"mailraft/mailhost/doveadm"
)

// This file reads the configuration of Dovecot, so that the setup adds only what is missing and keeps
// the administrator's choices. It parses the output of doveconf instead of the files, because doveconf
// has already resolved includes and defaults.

// settings is the output of doveconf, in its order.
type settings []setting

type setting struct {
	sections []string // such as "service lmtp" and "inet_listener lmtp"
	name     string
	value    string
}

// nameSection returns the name of the innermost section, such as "lmtp" for "inet_listener lmtp".
func (s setting) nameSection() string {
	_, name, _ := strings.Cut(s.sections[len(s.sections)-1], " ")
	return name
}

// enclosing returns the name of the surrounding section of a given kind, such as
// "Junk" for "mailbox". It returns "" if there's no such section.
func (s setting) enclosing(kind string) string {
	for _, section := range s.sections {
		if name, ok := strings.CutPrefix(section, kind+" "); ok {
			return name
		}
	}
	return ""
}

// readSettings returns the settings of a configuration file, including passwords and most defaults.
func readSettings(ctx context.Context, config string) (settings, error) {
	out, err := doveadm.RunProgram(ctx, "doveconf", "-c", config, "-aP")
	if err == nil && unnamedNamespace.MatchString(out) {
		out, err = numberNamespaces(ctx, config, out)
	}
	return parseSettings(out), err
}

var unnamedNamespace = regexp.MustCompile(`(?m)^namespace \{$`)

// numberNamespaces gives each unnamed namespace in the output of doveconf the number by which Dovecot 2.3 knows it.
// Otherwise, the settings of such namespaces could neither be told apart, nor be overridden for a user.
func numberNamespaces(ctx context.Context, config, output string) (string, error) {
	simple, err := doveadm.RunProgram(ctx, "doveconf", "-c", config, "-S", "namespace")
	if err != nil {
		return "", err
	}

	// The first line lists all namespaces in their order, as in "namespace=inbox 0 1".
	list, _, _ := strings.Cut(strings.TrimPrefix(simple, "namespace="), "\n")
	for name := range strings.FieldsSeq(list) {
		if isNumber(name) {
			output = strings.Replace(output, "\nnamespace {\n", "\nnamespace "+name+" {\n", 1)
		}
	}
	return output, nil
}

func isNumber(text string) bool {
	_, err := strconv.Atoi(text)
	return err == nil
}

// parseSize returns the bytes of a size such as "256 M".
func parseSize(text string) uint64 {
	digits, unit, _ := strings.Cut(text, " ")
	number, _ := strconv.ParseUint(digits, 10, 64) // doveconf has checked it
	return number << (10 * max(strings.Index("BkMGT", unit), 0))
}

func parseSettings(text string) (all settings) {
	var sections []string
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		name, value, isSetting := strings.Cut(line, " =")
		switch {
		case strings.HasPrefix(line, "#"):
		case isSetting:
			all = append(all, setting{sections: slices.Clone(sections), name: name, value: unquote(value)})
		case strings.HasSuffix(line, "{"):
			kind, name, _ := strings.Cut(strings.TrimSuffix(line, "{"), " ")
			sections = append(sections, kind+" "+unquote(name))
		case line == "}" && len(sections) > 0:
			sections = sections[:len(sections)-1]
		}
	}
	return all
}

func unquote(text string) string {
	text = strings.TrimSpace(text)
	if plain, err := strconv.Unquote(text); err == nil {
		return plain
	}
	return text
}

// find returns the settings that match a pattern such as "service lmtp/inet_listener */port".
func (all settings) find(pattern string) (found settings) {
	// A plan searches a thousand settings hundreds of times. Most of them already differ in their last word.
	ending := pattern[strings.LastIndexAny(pattern, `/*?]\`)+1:]
	for _, s := range all {
		if !strings.HasSuffix(s.name, ending) {
			continue
		}

		// parseSettings leaves a space after a section without a name, such as "plugin ", which patterns do not have.
		full := strings.ReplaceAll(strings.Join(append(slices.Clone(s.sections), s.name), "/"), " /", "/")
		if matches, _ := path.Match(pattern, full); matches {
			found = append(found, s)
		}
	}
	return found
}

// get returns the value that a setting has for a protocol, or "" if it has none.
func (all settings) get(protocol, pattern string) string {
	found := slices.Concat(all.find("protocol "+protocol+"/"+pattern), all.find(pattern))
	if len(found) == 0 {
		return ""
	}
	return found[0].value
}

// getOfPlugin is like get for a setting of a plugin, which Dovecot 2.3 keeps in a section.
func (all settings) getOfPlugin(protocol, name string) string {
	return cmp.Or(all.get(protocol, "plugin/"+name), all.get(protocol, name))
}

// lists reports whether a list, such as mail_plugins, has an item for a protocol. In Dovecot 2.4, a list is a section.
func (all settings) lists(protocol, list, item string) bool {
	words := all.getOfPlugin(protocol, list)
	isAmongWords := hasWord(words, item) || hasWord(words, "+"+item)
	return isAmongWords || all.get(protocol, list+"/"+item) == "yes"
}

// listDrivers returns the drivers of the sections of a kind, "userdb" or "passdb". In Dovecot 2.4, the name of a section
// is its driver unless it names another one.
func (all settings) listDrivers(kind string) (drivers []string) {
	for _, s := range all {
		if len(s.sections) == 0 || !strings.HasPrefix(s.sections[0], kind+" ") {
			continue
		}
		name := strings.TrimPrefix(s.sections[0], kind+" ")
		switch {
		case s.name == "driver" && len(s.sections) == 1:
			drivers = append(drivers, s.value)
		case name != "" && all.get("", s.sections[0]+"/driver") == "":
			drivers = append(drivers, name)
		}
	}
	return drivers
}

// serves reports whether Dovecot serves a protocol.
func (all settings) serves(protocol string) bool {
	return all.lists("", "protocols", protocol)
}

// findWith returns the first setting that matches a pattern and has a value.
func (all settings) findWith(pattern, value string) (setting, bool) {
	for _, s := range all.find(pattern) {
		if s.value == value {
			return s, true
		}
	}
	return setting{}, false
}

// findUnused returns the first count names that a protocol doesn't use in a series
// such as "quota_rule", "quota_rule2". Dovecot stops reading at the first gap.
func (all settings) findUnused(protocol, series string, count int) (names []string) {
	name := series
	for next := 2; len(names) < count; next++ {
		if all.get(protocol, "plugin/"+name) == "" {
			names = append(names, name)
		}
		name = series + strconv.Itoa(next)
	}
	return names
}

// plugins returns the mail plugins that a protocol loads, separated by spaces.
func (all settings) plugins(protocol string) string {
	names := all.get(protocol, "mail_plugins")
	for _, s := range slices.Concat(all.find("mail_plugins/*"), all.find("protocol "+protocol+"/mail_plugins/*")) {
		if all.lists(protocol, "mail_plugins", s.name) {
			names = addWord(names, s.name)
		}
	}
	return names
}

// loadsPlugin reports whether a mail plugin is loaded for logins or deliveries.
func (all settings) loadsPlugin(name string) bool {
	return slices.ContainsFunc(lockedProtocols, func(protocol string) bool { return all.lists(protocol, "mail_plugins", name) })
}

func hasWord(list, word string) bool { return slices.Contains(strings.Fields(list), word) }

func addWord(list, word string) string {
	if hasWord(list, word) {
		return list
	}
	return strings.TrimSpace(list + " " + word)
}

var doveconfHeading = regexp.MustCompile(`(?m)^# (\d+\.\d+)\S* .*?: (.+)$`)

// findInstallation returns the version of Dovecot, such as "2.3", and the path of its main configuration file.
func findInstallation(ctx context.Context, s doveadm.Server) (version, config string, err error) {
	args := []string{"-n"}
	if s.Config != "" {
		args = append(args, "-c", s.Config)
	}
	out, err := doveadm.RunProgram(ctx, "doveconf", args...)
	if err != nil {
		return "", "", fmt.Errorf("read Dovecot configuration: %w", cmp.Or(explainUpgrade(ctx, args), err))
	}

	heading, _, _ := strings.Cut(out, "\n")
	if m := doveconfHeading.FindStringSubmatch(out); m != nil {
		version, config = m[1], m[2]
	}
	if version != "2.3" && version != "2.4" {
		return "", "", fmt.Errorf("mailraft only supports Dovecot 2.3 and 2.4, but doveconf reports %q", heading)
	}
	return version, config, nil
}
