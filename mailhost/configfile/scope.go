package configfile

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/program"
	"mailraft/internal/system"
)

// PathsFile lists additional paths to compare, one per line. A leading "!"
// excludes a path instead.
const PathsFile = "/etc/mailraft/compare-paths"

// Scope is the set of paths that a server compares with the other server,
// whether or not they exist. Sites keep their tables and keys in many places,
// so besides the standard directories, the scope includes the files that the
// Postfix, Dovecot, OpenDKIM and Rspamd configurations refer to.
//
// Both fields hold patterns in path.Match syntax. A pattern that matches a
// directory also matches everything below it. Exclusions take precedence.
type Scope struct {
	Included map[string]Usage // by pattern
	Excluded []string
}

// Usage describes how the mail software uses a file.
type Usage struct {
	Service   string // systemd unit that reads the file; empty if unknown, or if several do
	MapType   string // Postfix table type, such as "hash"; empty if the file isn't a table
	IsAliases bool   // the table is in aliases(5) format
	IsSecret  bool   // known to hold passwords or a DKIM key; Scan also detects secrets by path and content
	IsDKIM    bool   // named by a DKIM signer's settings
}

// ignoredPath matches paths that normally aren't compared, even if the admin
// adds them to PathsFile. The exception is a table, password file or key that
// the mail software's configuration names, such as a password file called
// passwd.db. See isNamedBySettings.
var ignoredPath = regexp.MustCompile(strings.Join([]string{compiledPath.String(), backupPath.String(), dovecotSettingsPath.String()}, "|"))

// compiledPath matches compiled files and live databases, such as virtual.db or
// bayes.sqlite-wal.
var compiledPath = regexp.MustCompile(`\.(db|lmdb|cdb|svbin|sqlite3?)(-\w+)?$`)

// backupPath matches backups and hidden or temporary files, such as virtual~,
// virtual.bak2, virtual.dpkg-old, iRedMail's virtual.2024.01.31, or anything in
// .git.
var backupPath = regexp.MustCompile(`(~|#|\.(bak|backup|old|orig|save|swp|tmp)[\d._-]*|\.(dpkg|ucf)-\w+|\.20\d\d([._-]?\d\d){2,})(/|$)|/\.`)

// dovecotSettingsPath matches Dovecot's settings, which package drift compares
// one by one.
var dovecotSettingsPath = regexp.MustCompile(`^/etc/dovecot/.*\.(conf|ext)(\.[^/]*)?$`)

// forbiddenPath matches paths that are never compared. Unlike ignoredPath, it
// has no exceptions.
var forbiddenPath = regexp.MustCompile(strings.Join([]string{
	// Postfix settings, which package drift compares one by one.
	`/(main|master)\.cf[^/]*$`,
	// Files that Postfix's package scripts generate.
	`^/etc/postfix/(dynamicmaps\.cf|makedefs\.out|post-install|postfix-(files|script))`,
	// Files that belong to one host, including our own state and backups.
	`^/(etc|etc/dovecot|var/lib)/mailraft`, `^/etc/(passwd|shadow|mailname|hostname)$`,
	// Names with control characters, which could forge lines in the list that
	// the admin is asked to confirm.
	`[[:cntrl:]]`,
}, "|"))

// Excludes reports whether a path is excluded by a built-in rule or by s.Excluded.
func (s Scope) Excludes(name string) bool {
	if ignoredPath.MatchString(name) && !s.isNamedBySettings(name) {
		return true
	}
	return forbiddenPath.MatchString(name) || slices.ContainsFunc(s.Excluded, func(pattern string) bool { return Matches(pattern, name) })
}

// isNamedBySettings reports whether the mail software's configuration names a
// path as a table, password file or key, which overrides ignoredPath.
func (s Scope) isNamedBySettings(name string) bool {
	for pattern, usage := range s.Included {
		// Skip patterns that aren't tables, password files or keys.
		if usage.MapType == "" && !usage.IsSecret {
			continue
		}
		if pattern == name {
			return true
		}
		if ok, _ := path.Match(pattern, name); ok && overridesIgnored(pattern, name) {
			return true
		}
	}
	return false
}

// Names reports whether a path is included in its own right, as a table or key
// is, rather than just being in an included directory.
func (s Scope) Names(name string) bool {
	for pattern := range s.Included {
		if ok, _ := path.Match(pattern, name); ok {
			return true
		}
	}
	return false
}

// overridesIgnored reports whether a wildcard pattern that matches name
// overrides ignoredPath. It does if every part of name that would be ignored is
// spelled out in the pattern. For example, /srv/auth/*/passwd.db overrides it
// for a.example/passwd.db, but not for a.example.bak/passwd.db.
func overridesIgnored(pattern, name string) bool {
	if dovecotSettingsPath.MatchString(name) { // or /etc/dovecot/*.conf would pick up dovecot.conf
		return false
	}
	if compiledPath.MatchString(name) && !compiledPath.MatchString(pattern) {
		return false
	}

	for ; len(name) > 1; pattern, name = path.Dir(pattern), path.Dir(name) {
		if backupPath.MatchString("/"+path.Base(name)) && !backupPath.MatchString("/"+path.Base(pattern)) {
			return false
		}
	}
	return true
}

// Covers reports whether a path is compared: it must be included and not
// excluded. It's safe to call with untrusted input, because it rejects unclean
// paths such as /etc/postfix/../shadow.
func (s Scope) Covers(name string) bool {
	return name == path.Clean(name) && len(s.matchingUsages(name)) > 0 && !s.Excludes(name)
}

// matchingUsages returns the Usage of every included pattern that matches name.
func (s Scope) matchingUsages(name string) (found []Usage) {
	for pattern, usage := range s.Included {
		if Matches(pattern, name) {
			found = append(found, usage)
		}
	}
	return found
}

// Matches reports whether a pattern matches a path or one of its parent
// directories, other than "/".
func Matches(pattern, name string) bool {
	for ; len(name) > 1; name = path.Dir(name) {
		if ok, _ := path.Match(pattern, name); ok {
			return true
		}
	}
	return false
}

// readScope combines the standard locations, the files that the mail software
// refers to, and PathsFile.
func readScope(ctx context.Context) (Scope, error) {
	s := Scope{Included: map[string]Usage{
		"/etc/postfix":         {Service: "postfix"},
		"/etc/aliases":         {Service: "postfix"},
		"/etc/dovecot":         {Service: "dovecot"},
		"/etc/rspamd":          {Service: "rspamd"},
		"/var/lib/rspamd/dkim": {Service: "rspamd"},
		"/etc/opendkim.conf":   {Service: "opendkim"},
		"/etc/opendkim":        {Service: "opendkim"},
		"/etc/dkimkeys":        {Service: "opendkim"},

		// DKIM keys of iRedMail and Modoboa, ISPConfig, and Mail-in-a-Box.
		"/var/lib/dkim":             {},
		"/var/lib/amavis/dkim":      {},
		"/home/user-data/mail/dkim": {},
	}}

	// postconf prints main.cf, or with -P the overrides in master.cf, and -x
	// expands variables.
	parsers := map[string]func(string){"postconf -x": s.addPostfix, "postconf -Px": s.addPostfix, "doveconf -n": s.addDovecot}
	for command, add := range parsers {
		words := strings.Fields(command)
		if !isInstalled(words[0]) {
			continue
		}
		out, err := program.Run(ctx, "" /* input */, words...)
		if err != nil { // don't wrap err, which could quote a secret
			return s, fmt.Errorf("%q failed; run it to see why", command)
		}
		add(out)
	}

	s.addOpenDKIM()
	s.addRspamd()
	err := s.addPathsFile()
	return s, err
}

// add includes a pattern. If it's already included, the two usages are merged.
func (s *Scope) add(pattern string, usage Usage) {
	pattern = path.Clean(pattern)
	old, isKnown := s.Included[pattern]
	// If several services read the file, leave Service empty.
	if isKnown && old.Service != usage.Service {
		usage.Service = ""
	}
	// Don't let an unindexed type, such as "texthash", replace an indexed one,
	// or we'd stop rebuilding the index when the file is installed.
	if _, isIndexed := mapIndexSuffixes[usage.MapType]; !isIndexed && old.MapType != "" {
		usage.MapType = old.MapType
	}

	usage.IsAliases = usage.IsAliases || old.IsAliases
	usage.IsSecret = usage.IsSecret || old.IsSecret
	usage.IsDKIM = usage.IsDKIM || old.IsDKIM
	s.Included[pattern] = usage
}

func isInstalled(name string) bool {
	_, err := system.LookPath(name)
	return err == nil
}

// postfixTable matches a table such as hash:/etc/postfix/virtual, capturing its
// type and path.
var postfixTable = regexp.MustCompile(`\b(hash|btree|lmdb|cdb|texthash|regexp|pcre|cidr|mysql|pgsql|sqlite|ldap):(/[^/\s,{}][^\s,{}]*)`)

// postfixList captures a bare file name in a list of domains or networks, as in
// "mynetworks = 127.0.0.1, /etc/postfix/networks".
var postfixList = regexp.MustCompile(`[\s,!](/[^/\s,][^\s,]*)`)

// addPostfix adds the tables and lists named in postconf's output.
func (s *Scope) addPostfix(settings string) {
	for line := range strings.Lines(settings) {
		parameter, value, _ := strings.Cut(line, " =")
		parameter = path.Base(parameter) // master.cf overrides are SERVICE/TYPE/PARAMETER

		if strings.HasSuffix(parameter, "_domains") || parameter == "mydestination" || parameter == "mynetworks" {
			for _, match := range postfixList.FindAllStringSubmatch(value, -1) {
				s.add(match[1], Usage{Service: "postfix"})
			}
		}

		for _, match := range postfixTable.FindAllStringSubmatch(value, -1) {
			name := path.Clean(match[2])
			usage := Usage{Service: "postfix", MapType: match[1]}

			switch parameter {
			case "alias_maps", "alias_database":
				usage.IsAliases = true
			case "smtp_sasl_password_maps", "lmtp_sasl_password_maps":
				usage.IsSecret = true
			case "tls_server_sni_maps": // lists this host's certificates; the exclusion overrides the add below
				s.Excluded = append(s.Excluded, name)
			}
			s.add(name, usage)
		}
	}
}

// These match the output of "doveconf -n". passwordFile and sieveScript capture
// the path in group 1 for Dovecot 2.3's syntax, or in group 2 for 2.4's. The
// other group is empty.
var (
	// passwordFile matches "args = scheme=CRYPT /PATH" followed by "driver =
	// passwd-file" in the same block (2.3), or "passwd_file_path = /PATH"
	// (2.4).
	passwordFile = regexp.MustCompile(`(?m)^ *args = (?:.* )?(/\S+)\n(?:.* = .*\n)*? *driver = passwd-file$|passwd_file_path = (/\S+)`)
	// sieveScript matches a setting such as "sieve_before2 = file:/PATH" (2.3),
	// or "path = /PATH" in a "sieve_script NAME {" block (2.4).
	sieveScript = regexp.MustCompile(`sieve_\w*(?:before|after|default|discard|global|global_dir|global_path)\d* = (?:file:)?(/[^;\s]+)|` +
		`sieve_script .*\{\n(?:.* = .*\n)*? *(?:sieve_script_)?path = (/\S+)`)

	// dovecotVariable matches a variable such as %d, %Ln or %{user | domain}.
	dovecotVariable = regexp.MustCompile(`%(\{[^}]*}|[\d.A-Z]*[a-z])`)
)

// addDovecot adds the password files and global Sieve scripts named in doveconf's output.
func (s *Scope) addDovecot(settings string) {
	// Turn a path such as /srv/auth/%d/users into a pattern for all domains.
	settings = dovecotVariable.ReplaceAllString(settings, "*")
	for _, match := range passwordFile.FindAllStringSubmatch(settings, -1) {
		s.add(match[1]+match[2], Usage{Service: "dovecot", IsSecret: true})
	}

	for _, match := range sieveScript.FindAllStringSubmatch(settings, -1) {
		name := path.Clean(match[1] + match[2])
		if strings.Contains(name, "*") {
			continue // a per-user script
		}

		// For a directory, include only the scripts directly inside it. Dovecot
		// doesn't descend into subdirectories, and Mail-in-a-Box keeps its
		// users' own scripts in them. A path that doesn't exist counts as a
		// directory unless it ends in ".sieve".
		info, err := system.Stat(name)
		if isFile := path.Ext(name) == ".sieve" || err == nil && !info.IsDir(); !isFile {
			name += "/*.sieve"
		}
		s.add(name, Usage{Service: "dovecot"})
	}
}

var (
	// openDKIMFile matches a setting such as "KeyTable refile:/PATH", capturing
	// its name and path.
	openDKIMFile = regexp.MustCompile(`(?mi)^\s*(KeyFile|Domain|\w+(?:Table|Hosts|List))\s+(?:file:|refile:)?(/\S+)`)
	// keyTableRow captures the path in a row such as "mykey
	// example.com:selector:/PATH".
	keyTableRow = regexp.MustCompile(`(?m)^[^#\n]*:(/[^/\s]\S*)`)
)

// addOpenDKIM adds the files named in opendkim.conf, and the keys in its KeyTable.
func (s *Scope) addOpenDKIM() {
	settings, _ := system.ReadFile("/etc/opendkim.conf") // Scan reports unreadable files
	for _, match := range openDKIMFile.FindAllStringSubmatch(string(settings), -1) {
		setting, name := strings.ToLower(match[1]), path.Clean(match[2])
		s.add(name, Usage{Service: "opendkim", IsSecret: setting == "keyfile", IsDKIM: true})
		if setting != "keytable" {
			continue
		}

		// If the table is a symlink, very large or unreadable, read fails and
		// no keys are added.
		table, _ := read(name)
		for _, row := range keyTableRow.FindAllStringSubmatch(string(table.Data), -1) {
			pattern := strings.ReplaceAll(row[1], "%", "*") // % is the sender's domain
			s.add(pattern, Usage{Service: "opendkim", IsSecret: true, IsDKIM: true})
		}
	}
}

var (
	rspamdComment = regexp.MustCompile(`#.*`)
	// rspamdFile matches a setting such as path = "/PATH" (a private key) or
	// selector_map = "/PATH", capturing its name and path.
	rspamdFile      = regexp.MustCompile(`\b(path|\w+_map|\w+_table)\s*[=:]\s*["']?(/[^/\s"';,][^\s"';,]*)`)
	rspamdVariables = strings.NewReplacer("${DBDIR}", "/var/lib/rspamd", "$DBDIR", "/var/lib/rspamd",
		"${domain}", "*", "$domain", "*", "${selector}", "*", "$selector", "*")
)

// addRspamd adds the keys and maps named in Rspamd's DKIM and ARC settings.
func (s *Scope) addRspamd() {
	for _, name := range []string{"local.d/dkim_signing.conf", "local.d/arc.conf", "override.d/dkim_signing.conf", "override.d/arc.conf"} {
		f, _ := read("/etc/rspamd/" + name) // Scan reports unreadable files
		settings := rspamdVariables.Replace(rspamdComment.ReplaceAllString(string(f.Data), ""))
		for _, match := range rspamdFile.FindAllStringSubmatch(settings, -1) {
			s.add(match[2], Usage{Service: "rspamd", IsSecret: match[1] == "path", IsDKIM: true})
		}
	}
}

// addPathsFile applies the admin's additions and exclusions from PathsFile, if
// it exists. A pattern that is already included keeps its Usage. It fails if
// the file is unreadable or has an invalid line.
func (s *Scope) addPathsFile() error {
	text, err := system.ReadFile(PathsFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	// Any other read error is returned after the loop.
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		pattern, isExcluded := strings.CutPrefix(line, "!")
		pattern = path.Clean(pattern)
		_, syntaxErr := path.Match(pattern, "")
		_, isIncluded := s.Included[pattern]

		switch {
		case line == "" || line[0] == '#':
		case syntaxErr != nil || !path.IsAbs(pattern) || pattern == "/":
			return fmt.Errorf("%s, line %d: expected /PATH or !/PATH", PathsFile, i+1)
		case isExcluded:
			s.Excluded = append(s.Excluded, pattern)
		case !isIncluded:
			s.Included[pattern] = Usage{}
		}
	}
	return err
}
