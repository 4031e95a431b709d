package configfile

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/system"
)

// Inventory describes the files in a server's [Scope]. Its digests would allow
// offline password guessing, so it must not be sent anywhere but to the other
// server.
type Inventory struct {
	Scope
	Entries map[string]Entry // by absolute path
}

// Entry describes one file. The zero value is a missing file.
type Entry struct {
	State    State
	Digest   [sha256.Size]byte
	IsSecret bool // holds passwords or a private key
	IsDKIM   bool // is a DKIM key, or may name a key's selector or publish its public half
	// HasOurRules marks a global ACL file that setup has added rules to. They
	// depend on the Dovecot version, so Digest leaves them out.
	HasOurRules bool
}

// State classifies what a server has at a path.
type State int

// A path is only worth comparing if it's Custom on at least one server.
const (
	Missing        State = iota
	Custom               // created or edited by the site
	PackageDefault       // unchanged since its package installed it
	Certificate          // TLS certificate, key or parameters; never copied
	Special              // not a regular file, or behind a symlink
	OutOfScope           // outside the server's scope
)

// String describes the state without revealing anything about the contents.
func (s State) String() string {
	return map[State]string{
		Missing: "(none)", Custom: "present", PackageDefault: "package default",
		Certificate: "certificate", Special: "symlink or special file", OutOfScope: "not a compared path",
	}[s]
}

// Entry returns the entry for name. Unlike indexing Entries, it distinguishes
// paths that are OutOfScope from files that are Missing.
func (in Inventory) Entry(name string) Entry {
	if !in.Covers(name) {
		return Entry{State: OutOfScope}
	}
	return in.Entries[name]
}

// Scan takes an inventory of this host. It fails if any file is unreadable,
// since that file would otherwise appear to be missing.
func Scan(ctx context.Context) (Inventory, error) {
	scope, err := readScope(ctx)
	if err != nil {
		return Inventory{}, err
	}
	in := Inventory{Scope: scope, Entries: map[string]Entry{}}
	defaults := readPackageDefaults()

	visit := func(name string, entry fs.DirEntry, err error) error {
		// Undo system.Path.
		name = strings.TrimPrefix(name, system.Root)
		if _, isDone := in.Entries[name]; isDone || scope.Excludes(name) {
			return nil
		}
		if err != nil || entry.IsDir() {
			return err
		}

		switch f, err := read(name); {
		case err == nil:
			in.Entries[name] = scope.classify(f, defaults[name])
		case errors.Is(err, errSpecial):
			in.Entries[name] = Entry{State: Special}
		case !errors.Is(err, fs.ErrNotExist):
			return fmt.Errorf("read %s: %w", name, err)
		}
		return ctx.Err()
	}

	for pattern := range scope.Included {
		roots, _ := filepath.Glob(system.Path(pattern)) // a malformed pattern matches nothing
		for _, root := range roots {
			if err := filepath.WalkDir(root, visit); err != nil {
				return Inventory{}, fmt.Errorf("%w; fix it, or exclude it in %s", err, PathsFile)
			}
		}
	}
	return in, nil
}

var (
	// pemCertificate matches a certificate, DH parameters or a revocation list.
	pemCertificate = regexp.MustCompile(`-----BEGIN [A-Z0-9 ]*(CERTIFICATE|PARAMETERS|CRL)`)
	// tlsKeyPath matches paths where a key is probably for TLS, such as
	// /etc/postfix/smtpd.key or /srv/ssl/mail.key.
	tlsKeyPath = regexp.MustCompile(`^/etc/(postfix|dovecot)/|\b(ssl|tls)\b`)

	// pemKey matches both halves of a key pair, so that we never copy one
	// without the other. For example, if we replaced only the public key of
	// Dovecot's mail_crypt plugin, it would store mail that it can't decrypt.
	pemKey = regexp.MustCompile(`-----BEGIN [A-Z ]*(PRIVATE|PUBLIC) KEY`)

	// secretPath matches paths that suggest a secret. Rspamd stores Ed25519
	// keys as bare base64, so only the path gives them away.
	secretPath = regexp.MustCompile(`passw|\.(key|keytab|private)$|^/var/lib/.*dkim/`)
	// passwordLine matches a database password ("password = x", "bind_pw = x",
	// "sql_passwd: x", "postgresql://ann:x@host") or a passwd-file entry
	// ("ann:{PLAIN}x", "ann:$6$...").
	passwordLine = regexp.MustCompile(`(?m)^\s*(\w*(password|passwd|_pw)\s*[=:]|[^\s:#]+:[{$]|[^#\n]*://[^\s/:]+:[^\s/]+@)`)

	// dkimPath matches the paths of DKIM signers' settings and keys.
	dkimPath = regexp.MustCompile(`dkim|amavis|/arc[./_]`)
	// ourRules matches what package dovecot adds to a global ACL file.
	ourRules = regexp.MustCompile(`(?ms)^# BEGIN mailraft rules.*?^# END mailraft rules\.\n|^# Created by mailraft\.[^\n]*\n`)
)

// classify describes a regular file. defaultMD5 is the checksum of the packaged
// version, if there is one.
func (s Scope) classify(f File, defaultMD5 string) Entry {
	// A TLS key belongs to one host's certificate, but other keys, such as DKIM
	// keys, must match on both servers. The contents look the same, so we guess
	// from the path. A key that the scope lists by its exact path is assumed
	// not to be for TLS.
	entry := Entry{State: Custom, Digest: sha256.Sum256(f.Data)}
	isKey := pemKey.Match(f.Data)
	_, isListed := s.Included[f.Path]
	isTLSKey := isKey && !isListed && tlsKeyPath.MatchString(f.Path) && !strings.Contains(f.Path, "dkim")

	switch {
	case isTLSKey || pemCertificate.Match(f.Data):
		entry.State = Certificate
	case fmt.Sprintf("%x", md5.Sum(f.Data)) == defaultMD5:
		entry.State = PackageDefault
	case bytes.Contains(f.Data, []byte("# BEGIN mailraft rules")):
		siteRules := ourRules.ReplaceAll(f.Data, nil)
		entry.HasOurRules, entry.Digest = true, sha256.Sum256(siteRules)
		if len(siteRules) == 0 {
			entry.State = PackageDefault // the other server needn't have the file at all
		}
	default:
		// Searching all of a large blocklist line by line would take seconds.
		head := f.Data[:min(len(f.Data), 16<<10)]
		isKnownSecret := slices.ContainsFunc(s.matchingUsages(f.Path), func(u Usage) bool { return u.IsSecret })
		entry.IsSecret = isKey || isKnownSecret || secretPath.MatchString(f.Path) || passwordLine.Match(head)
	}

	entry.IsDKIM = IsDKIMPath(f.Path) || slices.ContainsFunc(s.matchingUsages(f.Path), func(u Usage) bool { return u.IsDKIM })
	return entry
}

// IsDKIMPath reports whether a path looks like it belongs to a DKIM signer.
func IsDKIMPath(name string) bool { return dkimPath.MatchString(name) }

// conffile matches a configuration file's line in dpkg's status file, capturing
// its path and the MD5 checksum of the packaged version.
var conffile = regexp.MustCompile(`\n (/\S+) ([0-9a-f]{32})`)

// readPackageDefaults returns the MD5 checksums of dpkg's conffiles, by path.
func readPackageDefaults() map[string]string {
	status, _ := system.ReadFile("/var/lib/dpkg/status") // without dpkg, every file counts as custom
	checksums := map[string]string{}
	for _, match := range conffile.FindAllStringSubmatch(string(status), -1) {
		checksums[match[1]] = match[2]
	}
	return checksums
}
