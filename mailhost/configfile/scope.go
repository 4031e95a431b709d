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
type Scope struct {
	Included map[string]Usage // by pattern
	Excluded []string
}

// Usage describes how the mail software uses a file.
type Usage struct {
	Service      string // systemd unit that reads the file; empty if unknown
	MapType      string // Postfix table type, such as "hash"
	IsAliases    bool   // the table is in aliases(5) format
	HasPasswords bool
}

// ignoredPath matches paths that are never compared, even if the admin adds them.
var ignoredPath = regexp.MustCompile(strings.Join([]string{
	// Compiled files and live databases.
	`\.(db|lmdb|cdb|svbin|sqlite3?)(-\w+)?$`,
	// Backups, including iRedMail's dated ones, and hidden or temporary files.
	`(~|#|\.(bak|backup|old|orig|save|swp|tmp)[\d._-]*|\.(dpkg|ucf)-\w+|\.20\d\d([._-]?\d\d){2,})(/|$)`, `/\.`,
	// Settings that package drift compares one by one.
	`/(main|master)\.cf[^/]*$`, `^/etc/dovecot/.*\.(conf|ext)(\.[^/]*)?$`,
	// Files that Postfix's package scripts generate.
	`^/etc/postfix/(dynamicmaps\.cf|makedefs\.out|post-install|postfix-(files|script))`,
	// Files that belong to one host, including our own state and backups.
	`^/(etc|etc/dovecot|var/lib)/mailraft`, `^/etc/(passwd|shadow)$`,
	// Names that could forge lines in the confirmation prompt.
	`[[:cntrl:]]`,
}, "|"))

// Excludes reports whether a path is ignored by default or by the admin.
func (s Scope) Excludes(name string) bool {
	return ignoredPath.MatchString(name) || slices.ContainsFunc(s.Excluded, func(pattern string) bool { return Matches(pattern, name) })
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

// readScope combines the standard locations, the files that Postfix, Dovecot and
// OpenDKIM refer to, and PathsFile.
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
		if err != nil { // its message could quote a secret
			return s, fmt.Errorf("%q failed; run it to see why", command)
		}
		add(out)
	}

	s.addOpenDKIM()
	err := s.addPathsFile()
	return s, err
}

func isInstalled(name string) bool {
	_, err := system.LookPath(name)
	return err == nil
}

var postfixTable = regexp.MustCompile(`\b(hash|btree|lmdb|cdb|texthash|regexp|pcre|cidr|mysql|pgsql|sqlite|ldap):(/[^/\s,{}][^\s,{}]*)`)

// addPostfix adds the tables named in postconf's output.
func (s *Scope) addPostfix(settings string) {
	for line := range strings.Lines(settings) {
		parameter, value, _ := strings.Cut(line, " =")
		parameter = path.Base(parameter) // master.cf overrides are SERVICE/TYPE/PARAMETER

		for _, match := range postfixTable.FindAllStringSubmatch(value, -1) {
			name := path.Clean(match[2])
			usage := s.Included[name]
			usage.Service, usage.MapType = "postfix", match[1]

			switch parameter {
			case "alias_maps", "alias_database":
				usage.IsAliases = true
			case "smtp_sasl_password_maps", "lmtp_sasl_password_maps":
				usage.HasPasswords = true
			case "tls_server_sni_maps": // lists this host's certificates
				s.Excluded = append(s.Excluded, name)
			}
			s.Included[name] = usage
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
		s.Included[path.Clean(match[1]+match[2])] = Usage{Service: "dovecot", HasPasswords: true}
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
		s.Included[name] = Usage{Service: "dovecot"}
	}
}

var openDKIMFile = regexp.MustCompile(`(?mi)^\s*(?:KeyFile|Domain|\w+(?:Table|Hosts|List))\s+(?:file:|refile:)?(/\S+)`)

func (s *Scope) addOpenDKIM() {
	settings, _ := system.ReadFile("/etc/opendkim.conf") // Scan reports an unreadable file
	for _, match := range openDKIMFile.FindAllStringSubmatch(string(settings), -1) {
		s.Included[path.Clean(match[1])] = Usage{Service: "opendkim"}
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
