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

// Scope is the set of paths that a server compares, whether or not they exist.
// Patterns use path.Match syntax, and a directory includes everything below it.
// Sites keep their tables and keys in many places, so besides the standard
// directories, the scope includes the files that the Postfix, Dovecot, OpenDKIM
// and Rspamd configurations refer to.
type Scope struct {
	Included map[string]Usage // by pattern
	Excluded []string
}

// Usage describes how the mail software uses a file.
type Usage struct {
	Service   string // systemd unit that reads the file; empty if unknown, or if several do
	MapType   string // Postfix table type, such as "hash"
	IsAliases bool   // the table is in aliases(5) format
	IsSecret  bool   // holds passwords or a DKIM key
}

// ignoredPath matches paths that aren't compared, even if the admin adds them,
// unless the mail software names them as a table, password file or key.
var ignoredPath = regexp.MustCompile(strings.Join([]string{
	// Compiled files and live databases.
	`\.(db|lmdb|cdb|svbin|sqlite3?)(-\w+)?$`,
	// Backups, including iRedMail's dated ones, and hidden or temporary files.
	`(~|#|\.(bak|backup|old|orig|save|swp|tmp)[\d._-]*|\.(dpkg|ucf)-\w+|\.20\d\d([._-]?\d\d){2,})(/|$)`, `/\.`,
	// Dovecot settings, which package drift compares one by one.
	`^/etc/dovecot/.*\.(conf|ext)(\.[^/]*)?$`,
}, "|"))

// forbiddenPath matches paths that are never compared.
var forbiddenPath = regexp.MustCompile(strings.Join([]string{
	// Postfix settings, which package drift compares one by one.
	`/(main|master)\.cf[^/]*$`,
	// Files that Postfix's package scripts generate.
	`^/etc/postfix/(dynamicmaps\.cf|makedefs\.out|post-install|postfix-(files|script))`,
	// Files that belong to one host, including our own state and backups.
	`^/(etc|etc/dovecot|var/lib)/mailraft`, `^/etc/(passwd|shadow|mailname|hostname)$`,
	// Names that could forge lines in the confirmation prompt.
	`[[:cntrl:]]`,
}, "|"))

// Excludes reports whether a path is excluded by a built-in rule or by s.Excluded.
func (s Scope) Excludes(name string) bool {
	if usage := s.Included[name]; usage.MapType == "" && !usage.IsSecret && ignoredPath.MatchString(name) {
		return true
	}
	return forbiddenPath.MatchString(name) || slices.ContainsFunc(s.Excluded, func(pattern string) bool { return Matches(pattern, name) })
}

// Covers reports whether a path is compared. It's safe to call with untrusted input.
func (s Scope) Covers(name string) bool {
	return name == path.Clean(name) && len(s.usages(name)) > 0 && !s.Excludes(name)
}

func (s Scope) usages(name string) (found []Usage) {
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

	parsers := map[string]func(string){"postconf -x": s.addPostfix, "postconf -Px": s.addPostfix, "doveconf -n": s.addDovecot}
	for command, add := range parsers {
		words := strings.Fields(command)
		if !isInstalled(words[0]) {
			continue
		}
		out, err := program.Run(ctx, "", words...)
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

// add includes a pattern, and merges its usage with any that is already known.
func (s *Scope) add(pattern string, usage Usage) {
	pattern = path.Clean(pattern)
	old, isKnown := s.Included[pattern]
	if isKnown && old.Service != usage.Service {
		usage.Service = ""
	}
	if _, isIndexed := compiledSuffixes[usage.MapType]; !isIndexed && old.MapType != "" {
		usage.MapType = old.MapType
	}

	usage.IsAliases = usage.IsAliases || old.IsAliases
	usage.IsSecret = usage.IsSecret || old.IsSecret
	s.Included[pattern] = usage
}

func isInstalled(name string) bool {
	_, err := system.LookPath(name)
	return err == nil
}

var postfixTable = regexp.MustCompile(`\b(hash|btree|lmdb|cdb|texthash|regexp|pcre|cidr|mysql|pgsql|sqlite|ldap):(/[^/\s,{}][^\s,{}]*)`)

// postfixList matches a bare file name in a list of domains or networks.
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
			case "tls_server_sni_maps": // lists this host's certificates
				s.Excluded = append(s.Excluded, name)
			}
			s.add(name, usage)
		}
	}
}

// These match the output of "doveconf -n", first for Dovecot 2.3 and then for 2.4.
var (
	passwordFile = regexp.MustCompile(`(?m)^ *args = (?:.* )?(/\S+)\n(?:.* = .*\n)*? *driver = passwd-file$|passwd_file_path = (/\S+)`)
	sieveScript  = regexp.MustCompile(`sieve_\w*(?:before|after|default|discard|global|global_dir|global_path)\d* = (?:file:)?(/[^;\s]+)|` +
		`sieve_script .*\{\n(?:.* = .*\n)*? *(?:sieve_script_)?path = (/\S+)`)

	dovecotVariable = regexp.MustCompile(`%(\{[^}]*}|[\d.A-Z]*[a-z])`)
)

// addDovecot adds the password files and global Sieve scripts named in doveconf's output.
func (s *Scope) addDovecot(settings string) {
	settings = dovecotVariable.ReplaceAllString(settings, "*")
	for _, match := range passwordFile.FindAllStringSubmatch(settings, -1) {
		s.add(match[1]+match[2], Usage{Service: "dovecot", IsSecret: true})
	}

	for _, match := range sieveScript.FindAllStringSubmatch(settings, -1) {
		name := path.Clean(match[1] + match[2])
		if strings.Contains(name, "*") {
			continue // a per-user script
		}

		// Dovecot doesn't descend into subdirectories, and Mail-in-a-Box keeps
		// its users' scripts there.
		info, err := system.Stat(name)
		if isFile := path.Ext(name) == ".sieve" || err == nil && !info.IsDir(); !isFile {
			name += "/*.sieve"
		}
		s.add(name, Usage{Service: "dovecot"})
	}
}

var (
	openDKIMFile = regexp.MustCompile(`(?mi)^\s*(KeyFile|Domain|\w+(?:Table|Hosts|List))\s+(?:file:|refile:)?(/\S+)`)
	keyTableRow  = regexp.MustCompile(`(?m)^[^#\n]*:(/[^/\s]\S*)`)
)

// addOpenDKIM adds the files named in opendkim.conf, and the keys in its KeyTable.
func (s *Scope) addOpenDKIM() {
	settings, _ := system.ReadFile("/etc/opendkim.conf") // Scan reports unreadable files
	for _, match := range openDKIMFile.FindAllStringSubmatch(string(settings), -1) {
		setting, name := strings.ToLower(match[1]), path.Clean(match[2])
		s.add(name, Usage{Service: "opendkim", IsSecret: setting == "keyfile"})
		if setting != "keytable" {
			continue
		}

		table, _ := read(name)
		for _, row := range keyTableRow.FindAllStringSubmatch(string(table.Data), -1) {
			s.add(strings.ReplaceAll(row[1], "%", "*"), Usage{Service: "opendkim", IsSecret: true}) // % is the sender's domain
		}
	}
}

var (
	rspamdComment   = regexp.MustCompile(`#.*`)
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
			s.add(match[2], Usage{Service: "rspamd", IsSecret: match[1] == "path"})
		}
	}
}

func (s *Scope) addPathsFile() error {
	text, err := system.ReadFile(PathsFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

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
