// Package datadir opens what a member keeps in its data directory: its identity, and the
// stores for state, content and log. It completes what a crash has interrupted, and
// refuses a directory that must not be used any more. Verify checks a directory whose
// member is not running.
//
// It does not connect to other members.
package datadir

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"syscall"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm/tables"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/member/config"
)

// Identity identifies the member that a data directory belongs to. It is created
// once, when the member founds or joins a boundary. If the data directory is lost,
// the host can only join again as a new member.
//
// All members of a boundary share one certificate authority (CA).
type Identity struct {
	ID       mail.MemberID `json:"queue_database_id"`
	Name     string        `json:"name"`
	Boundary string        `json:"boundary"`
	Addr     string        `json:"address"`
	Starts   uint64        `json:"starts"` // how often the member was started
	// Witness repeats what the state says, because a new member opens its ports before it has the state.
	Witness bool `json:"witness,omitempty"`
	// CAIndex is the log index at which the CA certificates in this directory were
	// valid. A state that has not reached it contains older CAs, and must not be used
	// to change them.
	CAIndex uint64 `json:"ca_index,omitempty"`
	Layout  int    `json:"layout"` // of all files in the data directory, see checkLayout

	dir         string
	credentials *enroll.Credentials
	secret      []byte
}

// Files in DIR/identity, beside those of package enroll.
const (
	FileSecret  = "boundary.secret" // decrypts the CA key in the state
	FilePending = "pending.json"    // identity of a member that has asked to join, until it is admitted
	FileFound   = "found.entry"     // first command of a new boundary, until it is applied
	// FileAddresses has the addresses at which the other members were reached last.
	FileAddresses = "addresses.json"

	fileMember = "member.json"
)

// ErrNoIdentity reports a data directory without a member. The message does not suggest to create
// one, because the disk of an existing member may only be missing.
var ErrNoIdentity = errors.New("no member found in the data directory")

// ErrIdentityDamaged reports a file of the identity that is missing or damaged. No other member has these files.
var ErrIdentityDamaged = errors.New("this member's identity is corrupt")

// ErrOtherMember reports a data directory that belongs to a member with another name.
var ErrOtherMember = errors.New("the data directory belongs to another member")

// IdentityDir returns the directory with the files of the identity, in a data directory.
func IdentityDir(dir string) string { return filepath.Join(dir, "identity") }

// CheckName returns an error if the identity is not that of the configured member.
func (id *Identity) CheckName(c *config.Config) error {
	if id.Name != c.Name {
		return fmt.Errorf("%w: %s belongs to %s, but the configured name is %q; fix name or dir",
			ErrOtherMember, c.Dir, id.Name, c.Name)
	}
	return nil
}

// Path returns the path of a file of the identity.
func (id *Identity) Path(file string) string { return filepath.Join(id.dir, file) }

// DataDir returns the data directory that the identity is in.
func (id *Identity) DataDir() string { return filepath.Dir(id.dir) }

// Credentials returns the key and certificate with which the member connects to others,
// and the CAs that it trusts.
func (id *Identity) Credentials() port.Credentials { return id.credentials.Current() }

// Secret returns the key that decrypts the CA key in the replicated state. All members
// have the same.
func (id *Identity) Secret() []byte { return id.secret }

// SetSecret replaces the secret. The caller must ensure that Secret is not called at the same time.
func (id *Identity) SetSecret(secret []byte) error {
	if err := files.WriteFile(id.Path(FileSecret), secret); err != nil {
		return err
	}
	id.secret = secret
	return nil
}

// OpenIdentity reads the identity in a data directory, and counts this start.
func OpenIdentity(dir string) (*Identity, error) {
	id, err := ReadIdentity(dir)
	if err != nil {
		return nil, err
	}
	id.Starts++
	return id, id.write()
}

// ReadIdentity reads the identity in a data directory. It returns ErrNoIdentity if there
// is none, and ErrUnusable if the directory must not be used.
func ReadIdentity(dir string) (*Identity, error) {
	d := IdentityDir(dir)
	path := filepath.Join(d, fileMember)
	b, err := os.ReadFile(path)

	// If the secret and the log are both there, a missing file is damage, and not a directory without a member.
	_, secretErr := os.Stat(filepath.Join(d, FileSecret))
	_, logErr := os.Stat(filepath.Join(dir, DirLog))
	if errors.Is(err, os.ErrNotExist) && (secretErr != nil || logErr != nil) {
		return nil, fmt.Errorf("%w: %s is missing."+
			" If this member has run before, either its disk is not mounted or the dir setting is wrong."+
			" Check with \"%s\". To set up a new member, see \"mailraft boundary --help\"",
			ErrNoIdentity, path, mail.ShellCommand("findmnt --target", dir))
	}

	if err := cmp.Or(checkLayout(dir), checkUsable(d)); err != nil {
		return nil, err
	}

	id := &Identity{dir: d}
	if err == nil {
		err = id.readFiles(b)
	}
	var errno syscall.Errno
	switch {
	case errors.As(err, &errno) && errno != syscall.ENOENT && errno != syscall.EIO: // such as a wrong owner
		return nil, fmt.Errorf("read identity: %w", err)
	case err != nil:
		return nil, fmt.Errorf("%w: %s: %w", ErrIdentityDamaged, d, err)
	}

	_, err = id.LastHealing()
	return id, err
}

// readFiles fills the identity from the text of member.json, and from the other files.
func (id *Identity) readFiles(member []byte) (err error) {
	if err := unmarshalChecked(member, id); err != nil {
		return fmt.Errorf("%s: %w", fileMember, err)
	}
	if id.secret, err = os.ReadFile(id.Path(FileSecret)); err != nil {
		return err
	}
	id.credentials, err = enroll.Open(id.dir)
	return err
}

// CheckIdentity returns an error if the identity in a data directory cannot be read, or if other members would refuse
// its certificate. It also returns the identity.
func CheckIdentity(dir string) (*Identity, error) {
	id, err := ReadIdentity(dir)
	if err != nil {
		return nil, err
	}
	own := id.Credentials()
	ca, err := x509.ParseCertificate(own.CADER)
	if err == nil {
		err = cmp.Or(ca.CheckSignatureFrom(ca), own.Cert.Leaf.CheckSignatureFrom(ca))
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s or %s: %w", ErrIdentityDamaged, id.Path(enroll.FileCert), enroll.FileCA, err)
	}
	return id, nil
}

// CheckSecret returns an error if the secret does not open the key of the CA in a state. That does no harm after a
// rotation of the CA, because the member then takes the secret from the state, or while the state is older than the secret.
func (id *Identity) CheckSecret(state tables.Tables) error {
	b, _ := state.Boundary()
	self, isMember := state.Member(id.ID)
	if !isMember || len(self.NewSecret) > 0 || state.Applied().Index < id.CAIndex {
		return nil
	}
	if _, err := pki.OpenCA(b.CA, b.CAKey, id.secret); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrIdentityDamaged, id.Path(FileSecret), err)
	}
	return nil
}

func (id *Identity) write() error {
	b, err := marshalChecked(id)
	if err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	return files.WriteFile(id.Path(fileMember), append(b, '\n'))
}

// fieldChecksum is a field of small JSON files. Without it, a wrong bit could turn one number into another.
const fieldChecksum = "checksum"

// marshalChecked returns a struct as JSON, with a checksum.
func marshalChecked(v any) ([]byte, error) {
	var fields map[string]json.RawMessage
	text, err := json.Marshal(v)
	if err := cmp.Or(err, json.Unmarshal(text, &fields)); err != nil {
		return nil, err
	}
	fields[fieldChecksum] = sumFields(fields)
	return json.MarshalIndent(fields, "", "  ")
}

// unmarshalChecked is like json.Unmarshal, but returns an error if the text has a wrong checksum.
func unmarshalChecked(text []byte, v any) error {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(text, &fields); err != nil {
		return err
	}
	sum, hasSum := fields[fieldChecksum]
	delete(fields, fieldChecksum)
	if hasSum && !bytes.Equal(sum, sumFields(fields)) {
		return errors.New("checksum mismatch")
	}
	return json.Unmarshal(text, v)
}

func sumFields(fields map[string]json.RawMessage) json.RawMessage {
	text, _ := json.Marshal(fields) // the fields were parsed as JSON
	return fmt.Append(nil, crc32.ChecksumIEEE(text))
}

// SetCertificate replaces the member's certificate. It is used from the next handshake on.
func (id *Identity) SetCertificate(der []byte) error { return id.credentials.SetCertificate(der) }

// SetCAs replaces the certificates of the CAs that the member trusts. at is the log index
// at which the state named them.
func (id *Identity) SetCAs(ders [][]byte, at uint64) error {
	id.CAIndex = at
	if err := id.write(); err != nil {
		return err
	}
	return id.credentials.SetCAs(ders)
}

// CheckUnused returns an error if a data directory already belongs to a member.
func CheckUnused(dir string) error {
	if _, err := os.Stat(filepath.Join(IdentityDir(dir), fileMember)); err == nil {
		return fmt.Errorf("data directory %s already belongs to a member: "+
			"start that member, or rename the directory to start from scratch", dir)
	}
	return nil
}

// Create writes the files of a new identity. The file member.json is written last,
// because it makes the directory a member.
func (id *Identity) Create(dir string, contents map[string][]byte) error {
	id.dir = IdentityDir(dir)
	id.Layout = layout
	if err := CheckUnused(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(id.dir, 0o700); err != nil {
		return fmt.Errorf("create identity: %w", err)
	}
	for _, name := range []string{enroll.FileKey, enroll.FileCert, enroll.FileCA, FileSecret, FileFound} {
		if b, ok := contents[name]; ok {
			if err := files.WriteFile(id.Path(name), b); err != nil {
				return err
			}
		}
	}
	return id.write()
}
