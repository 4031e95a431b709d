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

// This file parses and queries Dovecot's configuration. We read doveconf's
// output rather than the files themselves, because it has already resolved
// includes and defaults.

// settings is parsed doveconf output, in its original order.
type settings []setting

// setting is one "name = value" line of doveconf output. Its path, which
// queries match against, is its sections and name joined with slashes, such as
// "service lmtp/inet_listener lmtp/port".
type setting struct {
	sections []string // outermost first, such as "service lmtp", "inet_listener lmtp"
	name     string
	value    string
}

func (s setting) path() string {
	// parseSettings leaves a trailing space in unnamed sections, such as
	// "plugin ". Paths don't include it.
	return strings.ReplaceAll(strings.Join(append(slices.Clone(s.sections), s.name), "/"), " /", "/")
}

// sectionName returns the name of the innermost section, such as "lmtp" for
// "inet_listener lmtp". s must be inside a section.
func (s setting) sectionName() string {
	_, name, _ := strings.Cut(s.sections[len(s.sections)-1], " ")
	return name
}

// enclosingName returns the name of the surrounding section of a given kind, such as
// "Junk" for "mailbox". It returns "" if there's no such section.
func (s setting) enclosingName(kind string) string {
	for _, section := range s.sections {
		if name, ok := strings.CutPrefix(section, kind+" "); ok {
			return name
		}
	}
	return ""
}

// readSettings runs doveconf on the given configuration file. The result
// includes most defaults (-a) and passwords (-P).
func readSettings(ctx context.Context, config string) (settings, error) {
	out, err := doveadm.RunProgram(ctx, "doveconf", "-c", config, "-aP")
	if err == nil && unnamedNamespace.MatchString(out) {
		out, err = numberNamespaces(ctx, config, out)
	}
	return parseSettings(out), err
}

var unnamedNamespace = regexp.MustCompile(`(?m)^namespace \{$`)

// numberNamespaces rewrites doveconf output to give each unnamed namespace the
// number that Dovecot 2.3 uses for it internally. Without a name, we couldn't
// tell their settings apart or override them for a user.
func numberNamespaces(ctx context.Context, config, output string) (string, error) {
	simple, err := doveadm.RunProgram(ctx, "doveconf", "-c", config, "-S", "namespace")
	if err != nil {
		return "", err
	}

	// In the machine-readable output of -S, the first line lists the namespaces
	// in order, as in "namespace=inbox 0 1". The numbers are the unnamed ones.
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

// parseSize converts a doveconf size, such as "256 M", to bytes.
func parseSize(text string) uint64 {
	digits, unit, _ := strings.Cut(text, " ")
	number, _ := strconv.ParseUint(digits, 10, 64) // validated by doveconf
	// Each unit is 1024 times the previous one. A missing unit means bytes.
	return number << (10 * max(strings.Index("BkMGT", unit), 0))
}

// parseSettings parses text in doveconf's format. Sections are recorded as
// their kind and name with a space between them, even if the name is empty.
// Sections that contain no settings are dropped.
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

// find returns the settings whose path matches a [path.Match] pattern, such as
// "service lmtp/inet_listener */port".
func (all settings) find(pattern string) (found settings) {
	// Planning searches about a thousand settings hundreds of times. Checking
	// the pattern's literal suffix first rules out most of them cheaply.
	suffix := pattern[strings.LastIndexAny(pattern, `/*?]\`)+1:]
	for _, s := range all {
		if !strings.HasSuffix(s.name, suffix) {
			continue
		}

		if matches, _ := path.Match(pattern, s.path()); matches {
			found = append(found, s)
		}
	}
	return found
}

// within returns the settings inside the given sections, outermost first, as if
// they were at the top level.
func (all settings) within(sections []string) (inner settings) {
	for _, s := range all {
		if len(s.sections) >= len(sections) && slices.Equal(s.sections[:len(sections)], sections) {
			s.sections = s.sections[len(sections):]
			inner = append(inner, s)
		}
	}
	return inner
}

// getFor returns the value of the first setting that matches pattern, or "" if
// there is none. A value in protocol's section, such as "protocol imap", takes
// precedence over the global one. An empty protocol matches no section, and so
// gives the global value.
func (all settings) getFor(protocol, pattern string) string {
	found := slices.Concat(all.find("protocol "+protocol+"/"+pattern), all.find(pattern))
	if len(found) == 0 {
		return ""
	}
	return found[0].value
}

// getPluginSetting is like getFor, but also looks in the plugin section, where
// Dovecot 2.3 keeps plugin settings.
func (all settings) getPluginSetting(protocol, name string) string {
	return cmp.Or(all.getFor(protocol, "plugin/"+name), all.getFor(protocol, name))
}

// listContains reports whether a list setting, such as sieve_extensions,
// contains item for the given protocol. It handles both space-separated lists,
// whose items may start with "+", and Dovecot 2.4's section syntax, as in
// "protocols { imap = yes }". For mail_plugins, use loads.
func (all settings) listContains(protocol, list, item string) bool {
	words := all.getPluginSetting(protocol, list)
	inWords := hasWord(words, item) || hasWord(words, "+"+item)
	return inWords || all.getFor(protocol, list+"/"+item) == "yes"
}

// drivers returns the drivers of all sections of the given kind, which is
// "userdb" or "passdb". In Dovecot 2.4, the driver defaults to the section's
// name. Such a driver is listed once for each setting in its section.
func (all settings) drivers(kind string) (names []string) {
	for _, s := range all {
		if len(s.sections) == 0 || !strings.HasPrefix(s.sections[0], kind+" ") {
			continue
		}
		name := strings.TrimPrefix(s.sections[0], kind+" ")
		switch {
		case s.name == "driver" && len(s.sections) == 1:
			names = append(names, s.value)
		case name != "" && all.getFor("", s.sections[0]+"/driver") == "":
			names = append(names, name)
		}
	}
	return names
}

// serves reports whether protocol is enabled.
func (all settings) serves(protocol string) bool {
	return all.listContains("", "protocols", protocol)
}

// findWithValue returns the first setting that matches pattern and is set to value.
func (all settings) findWithValue(pattern, value string) (setting, bool) {
	for _, s := range all.find(pattern) {
		if s.value == value {
			return s, true
		}
	}
	return setting{}, false
}

// findUnusedNames returns the first count names that protocol doesn't use in a
// numbered series of Dovecot 2.3 plugin settings, such as "quota_rule",
// "quota_rule2", "quota_rule3". It returns any gaps in the numbering first,
// because Dovecot stops reading at the first gap.
func (all settings) findUnusedNames(protocol, series string, count int) (names []string) {
	name := series
	for next := 2; len(names) < count; next++ {
		if all.getFor(protocol, "plugin/"+name) == "" {
			names = append(names, name)
		}
		name = series + strconv.Itoa(next)
	}
	return names
}

func hasWord(list, word string) bool { return slices.Contains(strings.Fields(list), word) }

func addWord(list, word string) string {
	if hasWord(list, word) {
		return list
	}
	return strings.TrimSpace(list + " " + word)
}

// doveconfHeading captures the version ("2.3") and the path of the main
// configuration file from a line such as "# 2.3.19.1 (9b53102964):
// /etc/dovecot/dovecot.conf".
var doveconfHeading = regexp.MustCompile(`(?m)^# (\d+\.\d+)\S* .*?: (.+)$`)

// detectInstallation returns the version of Dovecot, such as "2.3", and the path
// of its main configuration file.
func detectInstallation(ctx context.Context, s doveadm.Server) (version, config string, err error) {
	args := []string{"-n"}
	if s.Config != "" {
		args = append(args, "-c", s.Config)
	}
	out, err := doveadm.RunProgram(ctx, "doveconf", args...)
	if err != nil {
		return "", "", fmt.Errorf("read Dovecot configuration: %w", cmp.Or(checkOldSettings(ctx, args), err))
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

// settingVariable matches a reference to another setting, such as
// $default_internal_group. doveconf leaves these unexpanded in service
// sections.
var settingVariable = regexp.MustCompile(`\$(SET:)?\w+`)

func expandSettings(text string, read func(name string) string) string {
	return settingVariable.ReplaceAllStringFunc(text, func(variable string) string {
		return read(strings.TrimPrefix(variable[1:], "SET:"))
	})
}
